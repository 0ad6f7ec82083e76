//! Commands that pass the whole state, each under the watchdog.

use std::{
    fs::{self, File},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use memchr::memmem;
use scopeguard::guard;
use spine_testbed::process::keep_from_user;
use spine_tests::spine_process::binary;
use tokio::time::sleep;

use crate::{ledger::MARK, lists, plan::CLIENT_LIMIT, routes::Port, site::Site};

const END_WITHIN: Duration = Duration::from_mins(5);

pub(crate) fn run_all(site: &mut Site) {
    let output = |name: &str| fs::read(site.file(name)).unwrap();
    if run(site, "list", &["kv", "list", MARK]) {
        let (listed, rows) = (memmem::find_iter(&output("list"), MARK).count(), site.keys.rows());
        if listed < rows {
            site.journal.fail(format!("the command succeeds with a SHORTER LIST: {listed} of {rows} rows"));
        }
    }
    if run(site, "export", &["kv", "export", MARK]) {
        if let Err(difference) = lists::compare_json(&site.keys, &output("export")) {
            site.journal.fail(difference);
        }
        import(site);
    }
    save(site);
}

/// Overwrites the first keys, and imports the export. An import puts one key after another, which would take
/// many minutes with all small keys. So it gets those whose numbers have four digits.
fn import(site: &Site) {
    const KEYS_MAX: usize = 10_000;
    if site.keys.rows() > KEYS_MAX && !run(site, "export", &["kv", "export", &format!("{MARK}/0000")]) {
        return;
    }
    let exported = site.keys.versions();
    let batches = 0..site.keys.rows().min(KEYS_MAX).div_ceil(8 * site.keys.batch_rows());
    let overwrite = || site.run(site.keys.overwrite(batches.clone(), &site.addresses(site.keys.port())));
    site.journal.begin_activity("overwrites between the export and the import");
    overwrite();
    if run(site, "import", &["kv", "import", site.file("export").to_str().unwrap()]) {
        site.keys.roll_back(exported);
    } else {
        // The import may have written some of these keys.
        overwrite();
    }
}

/// Saves a snapshot. Returns the file's content, unless the command has failed.
pub(crate) fn save(site: &Site) -> Option<Vec<u8>> {
    let file = site.file("saved.snap");
    let saved =
        run(site, "save", &["snapshot", "save", file.to_str().unwrap()]).then(|| fs::read(&file).unwrap());
    let _ = fs::remove_file(file);
    saved
}

/// Runs a command, whose output goes to the file with its name. Returns true if it has succeeded.
fn run(site: &Site, name: &str, arguments: &[&str]) -> bool {
    site.journal.begin_activity(format!("spine {}", arguments.join(" ")));
    let servers: Vec<_> = site.addresses(Port::Grpc).iter().map(ToString::to_string).collect();
    let mut command = Command::new(binary());
    command.args(arguments).args(["--timeout=60s", "--addr", &servers.join(",")]);
    keep_from_user(&mut command, &site.file("home"));
    let [output, errors] = [name, "errors"].map(|name| File::create(site.file(name)).unwrap());
    let child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn().unwrap();
    site.watchdog.watch(name, child.id(), CLIENT_LIMIT, true);
    let mut child = guard(child, |mut child| drop(child.kill().and_then(|()| child.wait())));
    let began = Instant::now();
    let status = site.run(async {
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                return status;
            }
            assert!(began.elapsed() < END_WITHIN, "the command hasn't ended within {END_WITHIN:?}");
            sleep(Duration::from_millis(20)).await;
        }
    });
    eprintln!("   {name}: {status} in {:.1?}", began.elapsed());
    if !status.success() {
        let errors = fs::read_to_string(site.file("errors")).unwrap();
        site.journal.fail(format!("the command has ended with {status} {:.300}", errors.trim()));
    }
    status.success()
}
