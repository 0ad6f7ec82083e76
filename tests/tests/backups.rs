//! Backups to an S3 bucket of a moto server. Run by `cargo x compat`.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use serde_json::json;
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
    /// Starts it, with the bucket `backups`.
    fn with_bucket() -> Self {
        let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/clients/moto/requirements.txt");
        let environment = compat::python_environment("moto", &requirements);
        let address = free_address();
        let mut server = Command::new(environment.join("bin/moto_server"));
        server.args(["-H", "127.0.0.1", "-p", &address.port().to_string()]);
        let process = server.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = process.expect("it is installed just above");
        let moto = Self { process, address };
        wait::until_true("moto answers", PATIENCE, || moto.get("").is_some());
        moto.put("backups", "");
        moto
    }

    /// Starts a server that writes its backups below `of/spine/`.
    fn server(&self, environment: &[(&str, String)], options: &[&str]) -> SpineProcess {
        let usual = [
            ("AWS_ENDPOINT_URL", self.url("")),
            ("AWS_REGION", "eu-central-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", "nobody".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "nothing".to_owned()),
        ];
        let options = [&["--backup-to", "s3://backups/of/spine/"], options].concat();
        SpineProcess::dev_in(&[&usual, environment].concat(), &options)
    }

    /// Names of all objects, in order.
    fn keys(&self) -> Vec<String> {
        let listed = String::from_utf8(self.get("backups?list-type=2").expect("moto answers"));
        let listed = listed.expect("XML is text");
        let keys = listed.split("<Key>").skip(1).filter_map(|rest| rest.split_once("</Key>"));
        keys.map(|(key, _)| key.to_owned()).collect()
    }

    fn put(&self, path: &str, body: &str) {
        let answer = http::put(&self.url(path), body).expect("moto answers");
        assert!(answer.status().is_success(), "{path}: {answer:?}");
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

/// Slow link to a server, which records the requests.
struct Link {
    url: String,
    sent: Arc<Mutex<Vec<u8>>>,
}

impl Link {
    /// Carries 20 kB a second in each direction.
    fn to(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let link = Self { url: format!("http://{}", listener.local_addr()?), sent: Arc::default() };
        let sent = link.sent.clone();
        let carry = |mut from: TcpStream, mut to: TcpStream, record: Arc<Mutex<Vec<u8>>>| {
            thread::spawn(move || {
                let mut buffer = [0; 2_000];
                while let Ok(length @ 1..) = from.read(&mut buffer) {
                    record.lock().expect("no thread panics").extend(&buffer[..length]);
                    to.write_all(&buffer[..length])?;
                    thread::sleep(Duration::from_millis(100));
                }
                to.shutdown(Shutdown::Write)
            })
        };
        thread::spawn(move || -> io::Result<()> {
            loop {
                let (near, far) = (listener.accept()?.0, TcpStream::connect(server)?);
                carry(near.try_clone()?, far.try_clone()?, sent.clone());
                carry(far, near, Arc::default());
            }
        });
        Ok(link)
    }

    fn has_carried(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.sent.lock().expect("no thread panics")).contains(text)
    }
}

#[test]
fn a_backup_outlasts_the_timeout_has_a_checksum_and_needs_no_bulk_deletion() {
    let (former, moto, data) = (Moto::with_bucket(), Moto::with_bucket(), tempfile::tempdir().unwrap());
    let directory = data.path().join("data").display().to_string();
    let first = former.server(&[], &["--data-dir", &directory]);
    await_backup(&first);
    first.put("/v1/kv/large", &"v".repeat(100_000));
    drop(first);
    let name = former.keys().remove(0);
    let cluster = name.split('.').next().unwrap();
    moto.put(&format!("backups/{cluster}.{:020}.2001-01-01T00-00-00Z.snapshot", 1), "old");

    let link = Link::to(moto.address).unwrap();
    let environment = [("AWS_ENDPOINT_URL", link.url.clone()), ("AWS_TIMEOUT", "3s".to_owned())];
    let spine = moto.server(&environment, &["--data-dir", &directory, "--backup-keep", "1"]);
    await_backup(&spine);
    wait::until_true("one backup is left", 3 * PATIENCE, || moto.keys().len() == 1);
    assert!(!spine.output().contains("the backup failed"), "{}", spine.output());
    assert!(!moto.keys()[0].contains("2001-01-01"), "{:?}", moto.keys());
    assert!(link.has_carried("x-amz-checksum-sha256: ") && !link.has_carried("?delete"));
}

#[test]
fn a_failed_connection_is_logged_with_its_cause() {
    let closed = [("AWS_ENDPOINT_URL", format!("http://{}", free_address()))];
    let spine = Moto::with_bucket().server(&closed, &[]);
    let is_cause = |line: &str| line.contains("the backup failed") && line.contains("Connection refused");
    wait::until_true("the cause is logged", 3 * PATIENCE, || spine.output().lines().any(is_cause));
}

#[test]
fn a_server_warns_of_backups_on_the_disk_of_its_data() {
    let warns = |parent: &Path| {
        let directory = tempfile::tempdir_in(parent).expect("a temporary directory");
        let spine = SpineProcess::dev_with(&["--backup-to", &directory.path().join("new").to_string_lossy()]);
        await_backup(&spine);
        spine.output().contains("backups go to the disk of this server's data")
    };
    assert!(warns(&std::env::temp_dir()));
    assert!(!warns(Path::new("/dev/shm")));
}

#[test]
fn a_server_writes_its_backups_to_a_bucket() {
    let moto = Moto::with_bucket();
    let spine = moto.server(&[("AWS_PROFILE", "work".to_owned())], &[]);
    await_backup(&spine);
    assert_eq!(moto.keys().len(), 1);
    assert!(spine.output().contains("backups ignore AWS_PROFILE"), "{}", spine.output());
}

#[test]
fn an_endpoint_without_tls_can_be_forbidden() {
    let moto = Moto::with_bucket();
    for value in ["false", "0"] {
        let spine = moto.server(&[("AWS_ALLOW_HTTP", value.to_owned())], &[]);
        let is_logged = || spine.output().contains("AWS_ALLOW_HTTP isn't true");
        wait::until_true("the reason is logged", PATIENCE, is_logged);
    }
    assert_eq!(moto.keys(), [""; 0]);
}

#[test]
fn a_backup_that_may_not_be_read_is_kept() {
    let moto = Moto::with_bucket();
    let denial = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::backups/*"});
    moto.put("backups?policy", &json!({"Version": "2012-10-17", "Statement": [denial]}).to_string());
    let spine = moto.server(&[], &[]);
    let metric = |name| http::metric(spine.http_addr(), name);
    wait::until_true("the backup fails", PATIENCE, || metric("spine_backup_failures_total") > Some(0.0));
    assert_eq!(moto.keys().len(), 1);
    assert!(spine.output().contains("is kept, but can't be read back"), "{}", spine.output());
    assert!(metric("spine_backup_age_seconds").is_some_and(f64::is_nan));
}

#[test]
fn copies_in_a_folder_of_the_bucket_do_not_count() {
    let (moto, data) = (Moto::with_bucket(), tempfile::tempdir().unwrap());
    let [directory, elsewhere] = ["data", "backups"].map(|name| data.path().join(name).display().to_string());
    // The name of a backup has the id of the cluster.
    await_backup(&SpineProcess::dev_with(&["--data-dir", &directory, "--backup-to", &elsewhere]));
    let first = fs::read_dir(elsewhere).unwrap().next().unwrap().unwrap().file_name();
    let cluster = first.to_str().and_then(|name| name.split('.').next()).unwrap();
    let old = |folder, day| format!("of/spine/{folder}{cluster}.{:020}.2001-01-0{day}T00-00-00Z.snapshot", 1);
    for key in [old("", 1), old("", 2), old("", 3), old("archive/", 3), old("archive/", 4)] {
        moto.put(&format!("backups/{key}"), "old");
    }

    await_backup(&moto.server(&[], &["--data-dir", &directory, "--backup-keep", "3"]));
    let mut keys = moto.keys();
    keys.pop().expect("the new backup");
    assert_eq!(keys, [old("archive/", 3), old("archive/", 4), old("", 2), old("", 3)]);
}

/// Waits until a backup was written and read back, and older ones were removed.
fn await_backup(spine: &SpineProcess) {
    wait::until_true("a backup was written and read back", PATIENCE, || {
        http::metric(spine.http_addr(), "spine_backup_age_seconds").is_some_and(f64::is_finite)
    });
}
