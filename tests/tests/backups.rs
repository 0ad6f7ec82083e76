//! Backups to an S3 bucket of a moto server. Run by `cargo x compat`.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use spine_tests::{
    compat, http,
    spine_process::{SpineProcess, free_address},
    wait,
};

const PATIENCE: Duration = Duration::from_mins(1);

/// Process of a moto server. Dropping it kills it.
struct Moto {
    process: Child,
    address: SocketAddr,
}

impl Moto {
    fn start() -> Self {
        let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/clients/moto/requirements.txt");
        let environment = compat::python_environment("moto", &requirements);
        let address = free_address();
        let mut server = Command::new(environment.join("bin/moto_server"));
        server.args(["-H", "127.0.0.1", "-p", &address.port().to_string()]);
        let process = server.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = process.expect("it is installed just above");
        let moto = Self { process, address };
        wait::until_true("moto answers", PATIENCE, || moto.get("").is_some());
        moto
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    fn get(&self, path: &str) -> Option<Vec<u8>> {
        let answer = http::get(&self.url(path))?.error_for_status().ok()?;
        Some(answer.bytes().ok()?.to_vec())
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_server_writes_its_backups_to_a_bucket() {
    let moto = Moto::start();
    let made = http::put(&moto.url("backups"), "").expect("moto answers");
    assert!(made.status().is_success(), "{made:?}");

    let environment = [
        ("AWS_ENDPOINT_URL", moto.url("")),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_REGION", "eu-central-1".to_owned()),
        ("AWS_ACCESS_KEY_ID", "nobody".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "nothing".to_owned()),
    ];
    let spine = SpineProcess::dev_in(&environment, &["--backup-to", "s3://backups/of/spine/"]);
    wait::until_true("a backup was written and read back", PATIENCE, || {
        http::metric(spine.http_addr(), "spine_backup_age_seconds").is_some_and(f64::is_finite)
    });
    let listed = moto.get("backups?list-type=2&prefix=of/spine/spine-");
    let listed = String::from_utf8(listed.expect("moto answers")).expect("XML is text");
    assert_eq!(listed.matches("<Key>").count(), 1, "{listed}");
}
