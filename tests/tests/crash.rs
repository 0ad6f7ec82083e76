//! Kills and power cuts of the real binary while sixteen clients write. Every acknowledged write is read
//! back.
//!
//! Each client increases the number in a key of its own ([`spine_tests::crash`]). A power cut shuts down the
//! ext4 file system of the data directory without its journal. It counts if more than 2 MB were written since
//! the last one and a write was in flight. `kill -9` doesn't test flushes, but it tests starts from many
//! states. A run with flushes that do nothing proves that the test finds lost writes.
//!
//! Needs root: run by `cargo x faults`.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use reqwest::blocking::Client;
use spine_core::{State, snapshot};
use spine_server::backup::file::{Head, Writer};
use spine_testbed::ext4::Ext4;
use spine_tests::{
    crash::{WriterProgress, WrongNumber, key},
    disk::Rng,
    http,
    namespace::sealed,
    rounds::rounds,
    server::Server,
    spine_process, wait,
};

const WRITERS: usize = 16;
/// Number of kills in a round.
const KILLS: u32 = 10;
/// Number of power cuts in a round.
const CUTS: u32 = 6;
/// Bytes that must have been written since the last cut. Otherwise the cut doesn't count.
const WRITTEN_MIN: u64 = 2 << 20;
/// Length of each value, with which 2 MB are a few hundred writes.
const VALUE_BYTES: usize = 4 << 10;
/// Time limit for a start, a read, or a write. On an idle machine, these take far less.
const PATIENCE: Duration = Duration::from_mins(1);
/// Number of power cuts while a snapshot is being restored, from its beginning to its end.
const RESTORE_CUTS: u32 = 12;
/// Number of keys in that snapshot, with one value each.
const RESTORED_KEYS: usize = 4_000;
/// Number in each of these values.
const RESTORED: u64 = 7;

#[test]
fn kills_lose_nothing_of_a_log_in_segments() {
    sealed("kills_lose_nothing_of_a_log_in_segments", || {
        kills_lose_nothing(SEGMENT);
    });
}

#[test]
fn kills_lose_nothing_of_a_log_in_sled() {
    sealed("kills_lose_nothing_of_a_log_in_sled", || {
        kills_lose_nothing(SLED);
    });
}

fn kills_lose_nothing(engine: Engine) {
    let place = tempfile::tempdir().unwrap();
    let fault = Kill { data: place.path().join("disk/data"), engine };
    let tally = campaign(&fault, rounds() * KILLS, &mut [WriterProgress::default(); WRITERS]);
    println!("kill -9, log in {engine}: {tally}");
    assert_eq!(tally.wrong, Vec::<String>::new());
}

#[test]
fn power_cuts_lose_nothing_of_a_log_in_segments() {
    sealed("power_cuts_lose_nothing_of_a_log_in_segments", || {
        power_cuts_lose_nothing(SEGMENT);
    });
}

#[test]
fn power_cuts_lose_nothing_of_a_log_in_sled() {
    sealed("power_cuts_lose_nothing_of_a_log_in_sled", || {
        power_cuts_lose_nothing(SLED);
    });
}

fn power_cuts_lose_nothing(engine: Engine) {
    let place = tempfile::tempdir().unwrap();
    let fault = PowerCut::new(place.path(), Flushes::Real, engine);
    let tally = campaign(&fault, rounds() * CUTS, &mut [WriterProgress::default(); WRITERS]);
    println!("power cuts, log in {engine}: {tally}");
    assert_eq!(tally.wrong, Vec::<String>::new());
}

#[test]
fn without_flushes_the_same_test_reports_loss() {
    sealed("without_flushes_the_same_test_reports_loss", || {
        let place = tempfile::tempdir().unwrap();
        let mut fault = PowerCut::new(place.path(), Flushes::Real, SEGMENT);
        let mut known = [WriterProgress::default(); WRITERS];
        // The first run has real flushes, so that the later runs lose writes, and not the whole node.
        let honest = campaign(&fault, 1, &mut known);
        assert_eq!(honest.wrong, Vec::<String>::new());
        fault.flushes = Flushes::Skipped;
        let tally = campaign(&fault, 5, &mut known);
        println!("power cuts, fdatasync disabled: {tally}");
        assert!(!tally.wrong.is_empty(), "nothing was flushed, and nothing was missed");
    });
}

/// A disk failure is final: the server stops by itself with an error, and acknowledges nothing more.
#[test]
fn a_server_whose_disk_fails_ends_itself() {
    sealed("a_server_whose_disk_fails_ends_itself", || {
        let place = tempfile::tempdir().unwrap();
        let fault = PowerCut::new(place.path(), Flushes::Real, SEGMENT);
        let mut server = fault.start();
        server.await_ready().unwrap();
        assert!(server.put(0, 1));
        fault.disk.cut_power().unwrap();
        assert!(!server.put(0, 2), "what can't be flushed was acknowledged");
        let ended = server.server.ended();
        assert!(!ended.success(), "{ended}");
        assert!(
            server.server.output().contains("disk failed"),
            "it does not say why:\n{}",
            server.server.output()
        );
    });
}

/// Restores a snapshot into the root of a new file system, whose power fails meanwhile.
#[test]
fn what_is_restored_into_a_mount_point_is_whole_or_is_run_again() {
    sealed("what_is_restored_into_a_mount_point_is_whole_or_is_run_again", || {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("snapshot");
        write_snapshot(&file);
        let disk = Ext4::create(&place.path().join("disk"), 1 << 30).unwrap();
        assert!(disk.path().join("lost+found").is_dir());
        restores_are_whole(&disk, &file);
    });
}

fn restores_are_whole(disk: &Ext4, file: &Path) {
    let restore = || {
        Command::new(spine_process::binary())
            .args(["snapshot", "restore"])
            .arg(file)
            .arg("--data-dir")
            .arg(disk.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("the command starts")
    };
    let began = Instant::now();
    assert!(restore().wait().unwrap().success());
    let took = began.elapsed();
    let (mut nothing, mut half, mut whole) = (0, 0, 0);
    empty(disk.path());
    for cut in 0..RESTORE_CUTS {
        let mut restoring = restore();
        thread::sleep(took * cut / (RESTORE_CUTS - 1));
        let done = restoring.try_wait().unwrap().is_some_and(|status| status.success());
        disk.cut_power().unwrap();
        // The command may have ended.
        let _ = restoring.kill();
        restoring.wait().unwrap();
        disk.remount().unwrap();
        let has = |name| disk.path().join(name).exists();
        let mark = has("restoring");
        if !mark && has("checkpoint") {
            whole += 1;
            must_have_what_was_restored(disk.path());
            empty(disk.path());
            continue;
        }
        assert!(!done, "it was said to be done");
        if mark {
            half += 1;
            let refused = ServerRun::start(disk.path(), Flushes::Real, SEGMENT).await_ready();
            let said = refused.expect_err("no server starts on a half").to_string();
            assert!(said.contains("run `spine snapshot restore` again"), "{said}");
            assert!(!has("definition-files.json"), "the refused server has written a file");
        } else {
            nothing += 1;
        }
    }
    println!("power cut while {took:?} of restoring: {nothing} nothing, {half} half, {whole} whole");
    assert!(half > 0, "no cut met it at work");
    // The last cut may have left any state. After a successful restore, no power cut loses the result.
    assert!(restore().wait().unwrap().success());
    disk.cut_power().unwrap();
    disk.remount().unwrap();
    must_have_what_was_restored(disk.path());
}

/// Writes a snapshot file whose keys all hold [`RESTORED`]. It is large, so that restoring it takes a while.
fn write_snapshot(file: &Path) {
    let mut state = State::new();
    for writer in 0..RESTORED_KEYS {
        let mut value = format!("{RESTORED} ").into_bytes();
        value.resize(VALUE_BYTES, b'x');
        let put = spine_core::Put {
            key: key(writer).into(),
            value: value.into(),
            flags: 0,
            lease: None,
            guard: spine_core::Guard::Always,
            repeat: spine_core::Repeat::Skip,
        };
        state.apply(&spine_core::Entry {
            time: spine_core::Time(0),
            wall: spine_core::WallTime(0),
            requests: vec![spine_core::Request::internal(spine_core::Command::Put(put))],
        });
    }
    let head = Head { state: snapshot::Header::of(&state).encode().into(), ..Head::default() };
    let mut writer = Writer::new(File::create(file).unwrap(), &head).unwrap();
    for chunk in snapshot::chunks(&state) {
        writer.chunk(&chunk).unwrap();
    }
    writer.finish().unwrap();
}

fn must_have_what_was_restored(data: &Path) {
    let mut server = ServerRun::start(data, Flushes::Real, SEGMENT);
    server.await_ready().unwrap();
    for writer in [0, RESTORED_KEYS - 1] {
        assert_eq!(server.number(writer), RESTORED);
    }
    server.kill();
}

/// Deletes everything that was not there when the file system was made.
fn empty(directory: &Path) {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| !path.ends_with("lost+found")) {
        if path.is_dir() {
            fs::remove_dir_all(path).unwrap();
        } else {
            fs::remove_file(path).unwrap();
        }
    }
    File::open(directory).unwrap().sync_all().unwrap();
}

/// Engine of the server's log, as in `--log-engine`.
type Engine = &'static str;
const SEGMENT: Engine = "segment";
const SLED: Engine = "sled";

/// Fault that ends a server.
trait Fault {
    /// Bytes that must have been written since the last fault.
    fn written_min(&self) -> u64;
    /// Prepares the data directory for a server.
    fn prepare(&self);
    /// Starts a server.
    fn start(&self) -> ServerRun;
    /// Ends the server at once.
    fn strike(&self, server: &mut ServerRun);
}

struct Kill {
    data: PathBuf,
    engine: Engine,
}

impl Fault for Kill {
    fn written_min(&self) -> u64 {
        0
    }

    fn prepare(&self) {}

    fn start(&self) -> ServerRun {
        ServerRun::start(&self.data, Flushes::Real, self.engine)
    }

    fn strike(&self, server: &mut ServerRun) {
        server.kill();
    }
}

/// Effect of the server's flushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flushes {
    Real,
    /// No effect: once the server is ready, strace answers `fdatasync` instead of the kernel.
    Skipped,
}

struct PowerCut {
    disk: Ext4,
    flushes: Flushes,
    engine: Engine,
}

impl PowerCut {
    fn new(place: &Path, flushes: Flushes, engine: Engine) -> Self {
        Self { disk: Ext4::create(place, 2 << 30).unwrap(), flushes, engine }
    }
}

impl Fault for PowerCut {
    fn written_min(&self) -> u64 {
        WRITTEN_MIN
    }

    /// Mounts the file system again, as a restart of the machine does.
    fn prepare(&self) {
        self.disk.remount().unwrap();
    }

    fn start(&self) -> ServerRun {
        ServerRun::start(&self.disk.path().join("data"), self.flushes, self.engine)
    }

    fn strike(&self, server: &mut ServerRun) {
        self.disk.cut_power().unwrap();
        server.kill();
    }
}

/// Results of a campaign.
#[derive(Debug, Default)]
struct Tally {
    strikes: u32,
    void: u32,
    during_start: u32,
    acknowledged: u64,
    ready: Vec<Duration>,
    wrong: Vec<String>,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { strikes, void, during_start, acknowledged, ready, wrong } = self;
        let worst = ready.iter().max().copied().unwrap_or_default();
        write!(
            f,
            "{strikes} that count, {void} void, {during_start} more during a start; {acknowledged} acknowledged writes \
             by {WRITERS} writers; ready within {worst:?}; wrong: {wrong:?}"
        )
    }
}

/// Applies the fault until `strikes` of them count. Stops at the first error, because the state after it
/// proves nothing.
fn campaign(fault: &dyn Fault, strikes: u32, known: &mut [WriterProgress; WRITERS]) -> Tally {
    let mut rng = Rng::new(2026);
    let mut tally = Tally::default();
    while tally.strikes < strikes && tally.wrong.is_empty() {
        assert!(tally.void <= strikes, "most strikes don't count: {tally}");
        fault.prepare();
        let mut server = fault.start();
        if rng.one_in(8) {
            thread::sleep(Duration::from_millis(rng.below(300)));
            fault.strike(&mut server);
            tally.during_start += 1;
            continue;
        }
        let began = Instant::now();
        if let Err(reason) = server.await_ready() {
            tally.wrong.push(reason.to_string());
            break;
        }
        tally.ready.push(began.elapsed());
        tally.wrong.extend(read_back(&server, known).iter().map(ToString::to_string));
        if tally.wrong.is_empty() {
            let more = fault.written_min() + rng.below(4 << 20);
            let written = write_until_struck(fault, &mut server, known, more);
            tally.acknowledged += written.acknowledged;
            let counts =
                written.in_flight > 0 && written.acknowledged * VALUE_BYTES as u64 >= fault.written_min();
            if counts {
                tally.strikes += 1;
            } else {
                tally.void += 1;
            }
        }
    }
    if tally.wrong.is_empty() {
        fault.prepare();
        let mut server = fault.start();
        match server.await_ready() {
            Ok(()) => tally.wrong.extend(read_back(&server, known).iter().map(ToString::to_string)),
            Err(reason) => tally.wrong.push(reason.to_string()),
        }
    }
    tally
}

/// Writes before a fault.
struct WritesBeforeFault {
    acknowledged: u64,
    /// Writes that had been sent but not answered at the time of the fault.
    in_flight: usize,
}

/// Lets all clients write until `bytes` are acknowledged, then applies the fault.
fn write_until_struck(
    fault: &dyn Fault,
    server: &mut ServerRun,
    known: &mut [WriterProgress; WRITERS],
    bytes: u64,
) -> WritesBeforeFault {
    let (acknowledged, in_flight) = (AtomicU64::new(0), AtomicUsize::new(0));
    let struck = AtomicBool::new(false);
    let mut at_strike = 0;
    thread::scope(|scope| {
        for (writer, known) in known.iter_mut().enumerate() {
            let (acknowledged, in_flight, struck) = (&acknowledged, &in_flight, &struck);
            let (client, url) = (server.client.clone(), server.url(writer));
            scope.spawn(move || {
                while !struck.load(Ordering::Acquire) {
                    known.attempted += 1;
                    in_flight.fetch_add(1, Ordering::AcqRel);
                    let done = put(&client, &url, known.attempted);
                    in_flight.fetch_sub(1, Ordering::AcqRel);
                    if !done {
                        return;
                    }
                    known.acknowledged = known.attempted;
                    acknowledged.fetch_add(1, Ordering::AcqRel);
                }
            });
        }
        scopeguard::defer! { struck.store(true, Ordering::Release); }
        let until = Instant::now() + PATIENCE;
        while acknowledged.load(Ordering::Acquire) * (VALUE_BYTES as u64) < bytes {
            assert!(Instant::now() < until, "the writers get on:\n{}", server.server.output());
            thread::sleep(Duration::from_millis(1));
        }
        at_strike = in_flight.load(Ordering::Acquire);
        fault.strike(server);
    });
    WritesBeforeFault { acknowledged: acknowledged.load(Ordering::Acquire), in_flight: at_strike }
}

/// Writes a number. Returns whether it was acknowledged.
fn put(client: &Client, url: &str, number: u64) -> bool {
    let mut body = format!("{number} ").into_bytes();
    body.resize(VALUE_BYTES, b'x');
    let sent = client.put(url).body(body).send();
    sent.is_ok_and(|answer| {
        answer.status().is_success() && answer.text().is_ok_and(|text| text.trim() == "true")
    })
}

/// Compares the numbers on the server with the writers' progress.
fn read_back(server: &ServerRun, known: &mut [WriterProgress; WRITERS]) -> Vec<WrongNumber> {
    known
        .iter_mut()
        .enumerate()
        .filter_map(|(writer, known)| known.check(writer, server.number(writer)).err())
        .collect()
}

/// One run of a server, and a client of it.
struct ServerRun {
    server: Server,
    client: Client,
    flushes: Flushes,
    strace: Option<Child>,
}

impl ServerRun {
    fn start(data: &Path, flushes: Flushes, engine: Engine) -> Self {
        // The server's output is not on the disk of its data directory, so that it can be read after a power
        // cut.
        let mut server = Server::new(data.ancestors().nth(2).unwrap(), "n1");
        server.set_data_dir(data);
        server.start(&["serve", "--log-engine", engine]);
        // Each run has a client of its own, because the client's connections end with the server.
        let client = http::builder().timeout(PATIENCE).build().unwrap();
        Self { server, client, flushes, strace: None }
    }

    /// Waits until the server serves. The error has the end of its output.
    fn await_ready(&mut self) -> io::Result<()> {
        self.server.ready()?;
        if self.flushes == Flushes::Skipped {
            self.skip_flushes();
        }
        Ok(())
    }

    /// URL of a writer's key.
    fn url(&self, writer: usize) -> String {
        format!("http://{}/v1/kv/{}", self.server.http, key(writer))
    }

    /// Writes a number. Returns whether it was acknowledged.
    fn put(&self, writer: usize, number: u64) -> bool {
        put(&self.client, &self.url(writer), number)
    }

    /// Makes `fdatasync` return at once without flushing.
    fn skip_flushes(&mut self) {
        let pid = self.server.process_id().expect("it runs").to_string();
        let strace = Command::new("strace")
            .args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync"])
            .args(["-e", "inject=fdatasync:retval=0", "-p", &pid])
            .spawn()
            .expect("strace starts");
        self.strace = Some(strace);
        let traced = |task: &Path| {
            let status = fs::read_to_string(task.join("status")).unwrap_or_default();
            let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
            tracer.is_some_and(|tracer| tracer.trim() != "0")
        };
        let tasks = PathBuf::from(format!("/proc/{pid}/task"));
        wait::until_true("strace has every thread of the server", PATIENCE, || {
            fs::read_dir(&tasks).unwrap().all(|task| traced(&task.unwrap().path()))
        });
    }

    fn number(&self, writer: usize) -> u64 {
        let url = format!("{}?raw&consistent", self.url(writer));
        let answer = self.client.get(url).send().unwrap();
        if answer.status() == 404 {
            return 0;
        }
        let text = answer.error_for_status().unwrap().text().unwrap();
        text.split(' ').next().unwrap().parse().unwrap()
    }

    fn kill(&mut self) {
        self.server.kill();
        // strace ends with the process that it traces.
        if let Some(mut strace) = self.strace.take() {
            strace.wait().unwrap();
        }
    }
}
