//! Pages in `deploy/runbooks`, carried out as they are written. Their commands are read from the Markdown and
//! run in one shell for each machine. Their output is compared with the output in the page.
//!
//! A machine is a directory with a server's configuration, and with programs that replace `systemctl`,
//! `journalctl` and `spine`. The first block of a page sets the variables that differ between installations;
//! the test uses the machine's values instead. The full disk needs root; run by `cargo x faults`.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use spine_tests::{
    console::{Shell, is_as_shown, path_with, steps},
    http, namespace, spine_process, wait,
};

/// Time limit for a start with an election on a loaded machine, and for a command that may wait for one.
const WITHIN: Duration = Duration::from_mins(4);
/// Replacement for the systemd unit. It runs the server with a state directory that is a link to a private
/// one, as `DynamicUser=` has it, and restarts the server when it fails.
const UNIT: &str = r#"#!/bin/bash
cd PLACE
mkdir -p private/data
if [ ! -L data ]; then
    ln -s -T private/data data 2>> log || { echo 238 > code; rm -f running; exit; }
fi
set -a
[ -f environment ] && . ./environment
set +a
while :; do
    spine serve --config spine.toml >> log 2>&1 &
    echo $! > pid
    wait $!
    echo $? > code
    if [ -e stop ] || [ "$(cat code)" = 0 ]; then break; fi
    sleep 1
done
rm -f running pid
"#;

/// Replacement for `systemctl`.
const SYSTEMCTL: &str = r#"#!/bin/bash
cd PLACE
end() {
    touch stop
    while [ -e running ]; do
        { kill "$(cat pid)"; } 2> /dev/null
        sleep 0.2
    done
}
begin() {
    rm -f stop code
    touch running
    setsid unit < /dev/null > /dev/null 2>&1 &
    [ "$1" = --no-block ] && return
    until curl -sf http://HTTP/readyz > /dev/null; do
        [ -e running ] || exit 1
        sleep 0.2
    done
}
case "$1" in
    start) begin "$2" ;;
    stop) end ;;
    restart) end; begin "$2" ;;
    # The server's last words reach the log before it has ended.
    show) until [ -s code ]; do sleep 0.2; done; cat code ;;
    *) echo "this systemctl has no $1" >&2; exit 2 ;;
esac
"#;

struct Machine {
    name: &'static str,
    place: PathBuf,
    http: SocketAddr,
    grpc: SocketAddr,
    peer: SocketAddr,
    shell: Shell,
}

impl Machine {
    fn new(place: &Path, name: &'static str) -> Self {
        let place = place.join(name);
        let bin = place.join("bin");
        fs::create_dir_all(&bin).unwrap();
        fs::create_dir_all(place.join("private/data")).unwrap();
        let [http, grpc, peer] = std::array::from_fn(|_| spine_process::free_address());
        let spine = format!("#!/bin/sh\nexec {} \"$@\"\n", spine_process::binary().display());
        let journal = "#!/bin/sh\ncat PLACE/log\n";
        for (name, script) in
            [("unit", UNIT), ("systemctl", SYSTEMCTL), ("journalctl", journal), ("spine", &spine)]
        {
            let script = script.replace("PLACE", &place.display().to_string());
            let script = script.replace("HTTP", &http.to_string());
            let path = bin.join(name);
            fs::write(&path, script).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { name, http, grpc, peer, shell: Shell::new(&bin, &[("SPINE_ADDR", grpc.to_string())]), place }
    }

    /// State directory. `data` in the machine's configuration is a link to it.
    fn disk(&self) -> PathBuf {
        self.place.join("private/data")
    }

    /// Writes the file that stands for `/etc/spine/spine.toml`.
    fn configure(&self, founders: &[String]) {
        let data = self.place.join("data");
        let mut lines = vec![
            format!("name = {:?}", self.name),
            format!("data-dir = {data:?}"),
            format!("http-addr = \"{}\"", self.http),
            format!("grpc-addr = \"{}\"", self.grpc),
            "governance = \"open\"".to_owned(),
        ];
        if !founders.is_empty() {
            lines.push(format!("initial-cluster = {founders:?}"));
        }
        fs::write(self.place.join("spine.toml"), lines.join("\n")).unwrap();
    }

    fn systemctl(&self, arguments: &[&str]) {
        let status = Command::new(self.place.join("bin/systemctl"))
            .args(arguments)
            .env("PATH", path_with(&self.place.join("bin")))
            .status()
            .unwrap();
        assert!(status.success(), "systemctl {arguments:?} on {}", self.name);
    }

    fn output(&self) -> String {
        fs::read_to_string(self.place.join("log")).unwrap_or_default()
    }

    fn await_output(&self, words: &str) {
        wait::until_true(words, WITHIN, || self.output().contains(words));
    }

    fn await_ready(&self) {
        let url = format!("http://{}/readyz", self.http);
        wait::until_true("the server is ready", WITHIN, || http::is_ok(&url));
    }

    fn put(&self, key: &str, value: &str) -> bool {
        http::put_key(self.http, key, value)
    }

    fn has(&self, key: &str) -> bool {
        http::is_ok(&format!("http://{}/v1/kv/{key}?raw&stale", self.http))
    }

    /// Value of a page's variable on this machine.
    fn value(&self, name: &str, others: &BTreeMap<&str, SocketAddr>) -> Option<String> {
        let place = |what: &str| self.place.join(what).display().to_string();
        Some(match name {
            "DATA" => place("private/data"),
            "PEER" => self.peer.to_string(),
            "ENVIRONMENT" => place("environment"),
            "HTTP" => self.http.to_string(),
            // The directories belong to the user of the test, so no other user is needed.
            "AS" => String::new(),
            "GROW" => format!("mount -o remount,size=600m {}", place("private/data")),
            peer => others.get(peer.to_lowercase().as_str())?.to_string(),
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if thread::panicking() {
            let said = self.output();
            let lines: Vec<_> = said.lines().collect();
            let newest = lines[lines.len().saturating_sub(40)..].join("\n");
            let text = format!("---- {} ----\n{newest}\n", self.name);
            let _ = std::io::copy(&mut text.as_bytes(), &mut std::io::stderr());
        }
        if self.place.join("running").exists() {
            let _ = Command::new(self.place.join("bin/systemctl"))
                .arg("stop")
                .env("PATH", path_with(&self.place.join("bin")))
                .status();
        }
    }
}

/// Carries out a page on these machines.
fn carry_out(page: &str, machines: &mut [&mut Machine]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/runbooks").join(page);
    let steps = steps(&fs::read_to_string(path).unwrap());
    let peers: Vec<_> = machines.iter().map(|machine| (machine.name, machine.peer)).collect();
    let peers: BTreeMap<_, _> = peers.into_iter().collect();
    let mut expected = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        let machine = machines.iter_mut().find(|machine| machine.name == step.prompt);
        let machine = machine.unwrap_or_else(|| panic!("{page} has no machine {}", step.prompt));
        let mut command = step.command.clone();
        if step.block == 1 {
            let (name, _) = command.split_once('=').expect("the first block sets variables");
            let value = machine.value(name, &peers);
            let value = value.unwrap_or_else(|| panic!("{page}: nothing is known of {name}"));
            command = format!("{name}={value:?}");
        }
        let (printed, code) = machine.shell.run(&command, WITHIN);
        assert!(
            is_as_shown(&printed, &step.shown),
            "{page}: {}# {command}\nprinted {printed:#?}\nand the page shows {:#?}",
            step.prompt,
            step.shown
        );
        let asked = steps.get(at + 1).is_some_and(|next| next.command == "echo $?");
        assert!(code == 0 || asked, "{page}: {}# {command}\nends with {code}: {printed:#?}", step.prompt);
        expected.push(code);
    }
    assert!(expected.len() > 5, "{page} has hardly a command");
}

/// Starts three servers, and puts some keys.
fn three(place: &Path) -> [Machine; 3] {
    let machines = ["n1", "n2", "n3"].map(|name| Machine::new(place, name));
    found(&machines);
    machines
}

fn found(machines: &[Machine; 3]) {
    let founders = machines.each_ref().map(|machine| format!("{}={}", machine.name, machine.peer));
    for machine in machines {
        machine.configure(&founders);
        machine.systemctl(&["start", "--no-block", "spine"]);
    }
    for machine in machines {
        machine.await_ready();
    }
    for key in 0..20 {
        assert!(machines[0].put(&format!("k{key}"), "v"));
    }
    for machine in machines {
        wait::until_true("it has the last write", WITHIN, || machine.has("k19"));
    }
}

fn all_keys(machine: &Machine) -> bool {
    (0..20).all(|key| machine.has(&format!("k{key}")))
}

#[test]
fn lost_quorum() {
    let place = tempfile::tempdir().unwrap();
    let [mut n1, mut n2, mut n3] = three(place.path());
    n1.systemctl(&["stop", "spine"]);
    n2.systemctl(&["stop", "spine"]);
    fs::remove_dir_all(n1.disk()).unwrap();
    carry_out("lost-quorum.md", &mut [&mut n1, &mut n2, &mut n3]);
    for machine in [&n1, &n2, &n3] {
        assert!(all_keys(machine), "{}", machine.name);
    }
}

#[test]
fn wiped_node() {
    let place = tempfile::tempdir().unwrap();
    let [mut n1, mut n2, n3] = three(place.path());
    n2.systemctl(&["stop", "spine"]);
    fs::remove_dir_all(n2.disk()).unwrap();
    carry_out("wiped-node.md", &mut [&mut n1, &mut n2]);
    assert!(all_keys(&n2));
    // The new member counts for the quorum, so another server can stop now.
    n3.systemctl(&["stop", "spine"]);
    wait::until_true("two of three write", WITHIN, || n2.put("on", "it goes"));
}

#[test]
fn replaced_hardware() {
    let place = tempfile::tempdir().unwrap();
    let [mut n1, n2, n3] = three(place.path());
    let mut n4 = Machine::new(place.path(), "n4");
    n4.configure(&[]);
    n2.systemctl(&["stop", "spine"]);
    carry_out("replaced-hardware.md", &mut [&mut n1, &mut n4]);
    assert!(all_keys(&n4));
    n3.systemctl(&["stop", "spine"]);
    wait::until_true("two of three write", WITHIN, || n4.put("on", "it goes"));
}

#[test]
fn disk_full() {
    namespace::sealed("disk_full", || {
        let place = tempfile::tempdir().unwrap();
        let machines = ["n1", "n2", "n3"].map(|name| Machine::new(place.path(), name));
        // Room for one segment and a checkpoint, but not for a spare segment.
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=90m", "tmpfs"])
            .arg(machines[0].disk())
            .status();
        assert!(mounted.unwrap().success());
        found(&machines);
        machines[0].await_output("could not be made ready");
        let [mut n1, n2, n3] = machines;
        let (done, other) = (AtomicBool::new(false), n2.http);
        let written = thread::scope(|scope| {
            // The other servers accept writes all the time.
            let writing = scope.spawn(|| {
                let value = "x".repeat(400 << 10);
                let mut written = 0;
                while !done.load(Ordering::Relaxed) {
                    // The large keys are reused, so that they fit on the small disk.
                    let key = format!("large{}", written % 40);
                    if http::put_key(other, &key, &value)
                        && http::put_key(other, &format!("acked{written}"), "x")
                    {
                        written += 1;
                    }
                    if written > 250 {
                        thread::sleep(Duration::from_millis(100));
                    }
                }
                written
            });
            let book = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                carry_out("disk-full.md", &mut [&mut n1]);
            }));
            done.store(true, Ordering::Relaxed);
            let written = writing.join().unwrap();
            if let Err(panic) = book {
                std::panic::resume_unwind(panic);
            }
            written
        });
        assert!(written > 100, "{written}");
        wait::until_true("it has all that was acknowledged", WITHIN, || {
            n1.has(&format!("acked{}", written - 1))
        });
        assert!((0..written).all(|key| n1.has(&format!("acked{key}"))));
        drop(n3);
    });
}

#[test]
fn every_page_has_a_test() {
    let pages = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/runbooks")).unwrap();
    let mut pages: Vec<_> = pages.map(|page| page.unwrap().file_name().into_string().unwrap()).collect();
    pages.sort();
    let tested = ["README.md", "disk-full.md", "lost-quorum.md", "replaced-hardware.md", "wiped-node.md"];
    assert_eq!(pages, tested);
}
