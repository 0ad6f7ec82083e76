//! Runs the program of a script check.

use std::{
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use spine_core::{Status, limits::OUTPUT_BYTES_MAX};
use spine_replica::probe::ProbeResult;
use spine_server::definitions::Script;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::unix::pipe,
    process::{Child, Command},
    time::timeout,
};

/// Time for the rest of the output after a script has ended. A child that has left its process group may keep
/// the pipe open for ever.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// Program of a guard. It reads the id of a process group, and kills that group at the end of its input.
const GUARD: &str = r#"read -r group || exit; read -r _; kill -9 "-$group""#;

/// Runs a script once. As in Consul, exit code 0 is passing, 1 is a warning, and everything else is critical.
pub(super) async fn run(script: &Script) -> ProbeResult {
    let mut output = Vec::new();
    let ended = timeout(script.timeout, execute(&script.args, &mut output)).await;
    let output = String::from_utf8_lossy(&output);
    let (status, mut output) = match ended {
        Ok(Ok(exit)) if exit.success() => (Status::Passing, output.into_owned()),
        Ok(Ok(exit)) if exit.code() == Some(1) => (Status::Warning, output.into_owned()),
        Ok(Ok(exit)) if output.is_empty() => (Status::Critical, format!("the script ended with {exit}")),
        Ok(Ok(_)) => (Status::Critical, output.into_owned()),
        Ok(Err(error)) => (Status::Critical, format!("the script can't be run: {error}")),
        Err(_) => (Status::Critical, format!("Timed out ({:?}) running check\n\n{output}", script.timeout)),
    };
    output.truncate(output.floor_char_boundary(OUTPUT_BYTES_MAX));
    ProbeResult { status, output: output.into(), denied: false }
}

async fn execute(args: &[String], output: &mut Vec<u8>) -> io::Result<ExitStatus> {
    let (program, args) = args.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let (reader, writer) = io::pipe()?;
    let mut reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
    // A script's output goes to the catalog, so it doesn't get the agent's credentials.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(b"SPINE_")) {
        command.env_remove(name);
    }
    // A machine without a shell runs its scripts all the same.
    let mut guard = start_guard().inspect_err(|error| tracing::debug!(%error, "a script has no guard")).ok();
    let mut child = command.spawn()?;
    // The command holds the writing end, which would keep the pipe open.
    drop(command);
    let group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    // A script escapes if the agent is killed just here. A shell that told its id and then became the script would
    // prevent that, but it would also run an empty file as a check that passes.
    if let Some((input, id)) = guard.as_mut().and_then(|guard| guard.stdin.as_mut()).zip(child.id()) {
        // It fails only if somebody has killed the guard.
        let _ = input.write_all(format!("{id}\n").as_bytes()).await;
    }
    let exit = tokio::select! {
        exit = child.wait() => exit,
        () = collect(&mut reader, output) => child.wait().await,
    };
    drop((group, guard));
    let _ = timeout(DRAIN_TIME, collect(&mut reader, output)).await;
    exit
}

/// Starts the process that ends a script if the agent can't, as after SIGKILL: the kernel then closes the
/// guard's input. A signal at the parent's death would reach only the script, and not its children.
fn start_guard() -> io::Result<Child> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", GUARD]).env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    // In a group of its own, it outlives a signal to that of the agent or of the script.
    command.process_group(0).kill_on_drop(true).spawn()
}

/// Reads to the end, and keeps the beginning.
async fn collect(reader: &mut pipe::Receiver, output: &mut Vec<u8>) {
    let mut buffer = vec![0; OUTPUT_BYTES_MAX];
    while let Ok(length @ 1..) = reader.read(&mut buffer).await {
        output.extend(&buffer[..length.min(OUTPUT_BYTES_MAX - output.len())]);
    }
}

/// Process group of a script. Dropping it ends the script's children, too.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // It fails if all have ended.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::Permissions, os::unix::fs::PermissionsExt};

    use spine_fixtures::wait;

    use super::*;

    const PATIENCE: Duration = Duration::from_mins(1);

    async fn shell(text: &str, timeout: Duration) -> (Status, String) {
        let args = ["/bin/sh", "-c", text].map(str::to_owned).into();
        let result = run(&Script { args, interval: timeout, timeout }).await;
        (result.status, result.output.to_string())
    }

    #[tokio::test]
    async fn exit_codes_are_consuls_and_the_output_is_bounded() {
        let cases = [
            ("echo a; echo b >&2", Status::Passing, "a\nb\n".to_owned()),
            ("exit 1", Status::Warning, String::new()),
            ("exit 2", Status::Critical, "the script ended with exit status: 2".to_owned()),
            ("kill -9 $$", Status::Critical, "the script ended with signal: 9 (SIGKILL)".to_owned()),
            ("yes x | tr -d '\\n' | head -c 1000000", Status::Passing, "x".repeat(OUTPUT_BYTES_MAX)),
            ("sleep 1000 & echo left", Status::Passing, "left\n".to_owned()),
        ];
        for (text, status, output) in cases {
            assert_eq!(shell(text, Duration::from_mins(1)).await, (status, output), "{text}");
        }
    }

    #[tokio::test]
    async fn a_program_that_is_missing_or_empty_is_critical() {
        let empty = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempfile().unwrap();
        let empty = empty.into_temp_path();
        for program in ["/does/not/exist", empty.to_str().unwrap()] {
            let script = Script { args: vec![program.to_owned()], interval: PATIENCE, timeout: PATIENCE };
            assert_eq!(run(&script).await.status, Status::Critical, "{program}");
        }
    }

    #[tokio::test]
    async fn ending_a_run_ends_the_children_of_its_script() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("pid");
        let text = format!("sleep 1000 & echo $! > {}; wait", file.display());
        let pid = || std::fs::read_to_string(&file).ok().filter(|pid| pid.ends_with('\n'));
        let child = tokio::select! {
            _ = shell(&text, Duration::from_hours(1)) => unreachable!("it waits"),
            child = wait::until(PATIENCE, async || pid()) => child.unwrap(),
        };
        let state = || std::fs::read_to_string(format!("/proc/{}/stat", child.trim())).ok();
        let is_gone = async || state().is_none_or(|state| state.contains(") Z "));
        wait::until_true("the child has ended", PATIENCE, is_gone).await;

        let (status, output) = shell("sleep 1000", Duration::from_millis(50)).await;
        assert_eq!((status, output.trim()), (Status::Critical, "Timed out (50ms) running check"));
    }
}
