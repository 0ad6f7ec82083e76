//! `spine lock` has ended its command, with the processes that it started, before the next holder begins.

use std::{
    fs,
    net::SocketAddr,
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use spine_testbed::relay::Relay;
use spine_tests::{
    spine_process::{self, SpineProcess},
    wait,
};
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_mins(1);

/// Command that ends at SIGTERM. It has two workers: one needs time for its cleanup, and one ignores SIGTERM
/// and has left the process group.
const HOLDER: &str = r#"
sh -c 'trap "sleep 0.3; touch cleaned; exit" TERM; echo $$ >> workers; sleep 120 & wait' &
setsid sh -c 'trap "" TERM; echo $$ >> workers; exec sleep 120' &
wait"#;
/// Command that fails if a worker runs.
const SUCCESSOR: &str = r"for id in $(cat workers); do ! grep -qs ') [RSD] ' /proc/$id/stat || exit 99; done";

/// Holder that reaches its server through a relay.
struct Scene {
    holder: Child,
    relay: Relay,
    server: SpineProcess,
    place: TempDir,
}

impl Scene {
    fn start() -> Self {
        // Nothing listens at the address that the holder learns, so the relay is its only way.
        let advertised = spine_process::free_address().to_string();
        let server = SpineProcess::dev_with(&["--governance", "open", "--advertise-grpc-addr", &advertised]);
        let place = tempfile::tempdir().unwrap();
        let relay = Relay::start(server.grpc_addr()).unwrap();
        let holder = lock(&place, relay.address(), &[], HOLDER);
        wait::until_true("the workers run", PATIENCE, || {
            fs::read_to_string(place.path().join("workers")).is_ok_and(|ids| ids.lines().count() == 2)
        });
        Self { holder, relay, server, place }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.holder), signal).unwrap();
    }

    /// Runs the next holder, which must find no worker.
    fn succeed(&self) {
        let mut next = lock(&self.place, self.server.grpc_addr(), &[], SUCCESSOR);
        assert_eq!(exit_code(&mut next), Some(0), "two commands have run together");
    }

    fn delete_keys(&self) {
        let client = spine_tests::http::builder().build().unwrap();
        assert!(client.delete(self.server.url("/v1/kv/job/?recurse")).send().unwrap().status().is_success());
    }

    fn has_cleaned_up(&self) -> bool {
        self.place.path().join("cleaned").exists()
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

fn lock(place: &TempDir, server: SocketAddr, options: &[&str], script: &str) -> Child {
    let mut spine = spine_process::client_command();
    spine.args(["lock", "--addr", &server.to_string(), "--ttl", "3s", "--grace", "2s"]).args(options);
    spine.args(["job", "--", "sh", "-c", script]).current_dir(place).stdin(Stdio::null()).spawn().unwrap()
}

fn exit_code(child: &mut Child) -> Option<i32> {
    wait::until("spine lock ends", PATIENCE, || child.try_wait().unwrap()).code()
}

#[test]
fn when_it_is_cut_off() {
    let mut scene = Scene::start();
    scene.relay.hold(true);
    scene.succeed();
    assert!(scene.has_cleaned_up());
    scene.relay.hold(false);
    assert_eq!(exit_code(&mut scene.holder), Some(7));
}

#[test]
fn when_it_is_told_to_end() {
    let mut scene = Scene::start();
    let mut impatient = lock(&scene.place, scene.server.grpc_addr(), &["--wait", "100ms"], "exit 99");
    assert_eq!(exit_code(&mut impatient), Some(4));
    scene.signal(Signal::TERM);
    scene.succeed();
    assert!(scene.has_cleaned_up());
    assert_eq!(exit_code(&mut scene.holder), Some(143));
}

#[test]
fn when_it_is_killed() {
    let scene = Scene::start();
    scene.signal(Signal::KILL);
    scene.succeed();
    assert!(scene.has_cleaned_up());
}

#[test]
fn when_it_is_suspended() {
    let mut scene = Scene::start();
    scene.signal(Signal::STOP);
    scene.succeed();
    scene.signal(Signal::CONT);
    assert_eq!(exit_code(&mut scene.holder), Some(7));
}

/// The next holder can begin at once then, so the command can only follow as fast as it stops.
#[test]
fn or_right_after_its_key_was_deleted() {
    let mut scene = Scene::start();
    scene.delete_keys();
    assert_eq!(exit_code(&mut scene.holder), Some(7));
    assert!(scene.has_cleaned_up());
    scene.succeed();
}

#[test]
fn a_waiter_whose_key_was_deleted_takes_a_new_place() {
    let scene = Scene::start();
    let mut waiter = lock(&scene.place, scene.server.grpc_addr(), &["--wait", "25s"], "exit 0");
    let keys = scene.server.url("/v1/kv/job/?keys");
    wait::until_true("it waits", PATIENCE, || {
        spine_tests::http::get_json(&keys).is_some_and(|keys| keys.as_array().unwrap().len() == 2)
    });
    scene.delete_keys();
    assert_eq!(exit_code(&mut waiter), Some(0));
}

#[test]
fn a_stopped_command_is_reported_and_can_be_ended() {
    let (server, place) = (SpineProcess::dev(), tempfile::tempdir().unwrap());
    let errors = place.path().join("errors");
    let mut spine = spine_process::client_command();
    spine.args(["lock", "--addr", &server.grpc_addr().to_string(), "job", "--", "sh", "-c", "kill -STOP $$"]);
    let mut holder = spine.stderr(fs::File::create(&errors).unwrap()).spawn().unwrap();
    wait::until_true("the warning", PATIENCE, || fs::read_to_string(&errors).unwrap().contains("is stopped"));
    kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut holder), Some(143));
}

#[test]
fn a_command_under_nohup_outlives_a_hangup() {
    let server = SpineProcess::dev();
    let mut nohup = spine_process::without_contexts(Command::new("nohup"));
    nohup.arg(spine_process::binary()).args(["lock", "--addr", &server.grpc_addr().to_string(), "job", "--"]);
    let output = nohup.args(["sh", "-c", "kill -HUP $PPID $$; echo alive"]).output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"alive\n"[..]));
}
