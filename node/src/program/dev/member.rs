//! Server of a development cluster. It reports to its supervisor, and exits when that is gone.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process, thread,
    time::Duration,
};

use spine_server::{Exit, server::Server};

use super::{LEADS, Layout, READY, TEMPORARY_PREFIX, say};
use crate::program::{fail, server::serve, summary};

/// Interval at which the server looks whether it leads. An election takes much longer.
const ROLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn run(layout: &Layout, number: u16, directory: &Path) -> Exit {
    let has_own_name =
        directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY_PREFIX));
    let temporary = (layout.kept_directory().is_none() && has_own_name).then(|| directory.to_owned());
    if let Err(error) = exit_with_supervisor(temporary) {
        return fail(Exit::Error, &error);
    }
    serve(|| layout.config(number, directory), summary::print_settings, async |server| report(server))
}

/// The supervisor holds the other end of standard input, which the system closes however that process ends.
#[expect(clippy::disallowed_methods, reason = "this must work while the server starts or hangs")]
fn exit_with_supervisor(temporary: Option<PathBuf>) -> io::Result<()> {
    let watch = move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        if let Some(directory) = temporary {
            // The other servers remove the same files.
            let _ = fs::remove_dir_all(directory);
        }
        // Every acknowledged write is on disk, and nobody is left to hand the leadership to.
        process::exit(0);
    };
    thread::Builder::new().name("supervisor".to_owned()).spawn(watch).map(drop)
}

fn report(server: &Server) {
    let registry = server.registry();
    say(READY);
    tokio::spawn(async move {
        let mut led = false;
        loop {
            let status = registry.status();
            let leads = status.leader == Some(status.name);
            if leads && !led {
                say(LEADS);
            }
            led = leads;
            tokio::time::sleep(ROLE_CHECK_INTERVAL).await;
        }
    });
}
