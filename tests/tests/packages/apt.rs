//! The Debian package on a bare system, which has apt and no network. Its units are run by hand.

use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        net::UnixDatagram,
    },
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use spine_testbed::process::Process;
use spine_tests::{
    compat::{self, must, output},
    release, wait,
};
use spine_x::package;

use crate::{
    SOON, is_listed, old_release, overlay, register, repository, sealed, status_of, stripped_binary,
};

const SERVER: &str = "127.0.0.1:8500";
/// An id from the range of systemd's dynamic users.
const USER: u32 = 61234;

/// Throw-away system.
struct System {
    root: PathBuf,
}

impl System {
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("chroot");
        shell.env_clear().env("PATH", "/usr/sbin:/usr/bin").env("HOME", "/root");
        shell.arg(&self.root).args(["sh", "-ec", script]);
        shell
    }

    fn run(&self, script: &str) -> String {
        output(&mut self.shell(script))
    }

    /// Values of a key in an installed unit.
    fn settings(&self, unit: &str, key: &str) -> Vec<String> {
        let values = self.run(&format!("sed -n s/^{key}=//p /usr/lib/systemd/system/{unit}.service"));
        values.lines().map(str::to_owned).collect()
    }

    /// Runs the command of a unit as an unprivileged user, and waits until it reports that it is ready.
    fn start(&self, unit: &str) -> Process {
        let state = self.root.join("var/lib").join(&self.settings(unit, "StateDirectory")[0]);
        fs::create_dir_all(&state).unwrap();
        // systemd too looks only at the owner of the directory itself.
        if state.metadata().unwrap().uid() != USER {
            must(Command::new("chown").args(["--recursive", &format!("{USER}:{USER}")]).arg(state));
        }

        let socket = self.root.join("run").join(unit);
        let notifications = UnixDatagram::bind(&socket).unwrap();
        notifications.set_nonblocking(true).unwrap();
        fs::set_permissions(&socket, Permissions::from_mode(0o666)).unwrap();

        let script = format!(
            "set -a; NOTIFY_SOCKET=/run/{unit} {variables}; [ ! -e {file} ] || . {file}
             exec setpriv --reuid={USER} --regid={USER} --clear-groups {command}",
            variables = self.settings(unit, "Environment").join(" "),
            file = self.settings(unit, "EnvironmentFile")[0].trim_start_matches('-'),
            command = self.settings(unit, "ExecStart")[0],
        );
        let mut process = Process::new(unit, self.root.join("var/log").join(unit));
        process.start(&mut self.shell(&script)).unwrap();
        let mut message = [0; 7];
        let is_ready = || notifications.recv(&mut message).is_ok() && &message == b"READY=1";
        process.await_ready(SOON, is_ready).unwrap();
        fs::remove_file(socket).unwrap();
        process
    }

    fn reload(&self, unit: &str, process: &Process) {
        let id = process.id().unwrap().to_string();
        self.run(&self.settings(unit, "ExecReload")[0].replace("${MAINPID}", &id));
    }
}

/// Smallest Debian with apt.
fn bare_debian() -> PathBuf {
    debian_with("apt")
}

/// Debian with apt and a list of packages. It has this machine's release, whose C library the debug binary needs.
pub(crate) fn debian_with(packages: &str) -> PathBuf {
    let release = output(Command::new("sh").args(["-c", ". /etc/os-release; printf $VERSION_CODENAME"]));
    compat::installed("debian", &[], &format!("{release} {packages}"), |directory| {
        must(
            Command::new("mmdebstrap")
                .args([
                    "--variant=apt",
                    "--dpkgopt=force-unsafe-io",
                    &format!("--include={packages}"),
                    &release,
                ])
                .arg(directory),
        );
    })
}

#[test]
fn from_install_to_purge() {
    let bare = bare_debian();
    sealed("apt::from_install_to_purge", |place| {
        let system = System { root: overlay(&bare, &place.join("system")) };
        package::deb(repository(), &stripped_binary(place), &system.root.join("srv")).unwrap();

        let start = Instant::now();
        system.run("cd /srv; apt install --yes ./spine_*.deb");
        let refused = system.shell(&system.settings("spine", "ExecStart")[0]).output().unwrap();
        assert!(String::from_utf8_lossy(&refused.stderr).contains("spine init"), "{refused:?}");
        system.run("echo 'governance = \"open\"' >> /etc/spine/spine.toml");
        let mut server = system.start("spine");
        register(SERVER, "photo");
        assert!(system.run("spine service list").contains("photo"));
        let took = start.elapsed();
        println!("from apt install to the first service: {took:.1?}");
        assert!(took < Duration::from_secs(30));
        let version = system.run("dpkg-query --show --showformat '${Version}' spine");
        assert_eq!(version.replace('~', "-"), env!("CARGO_PKG_VERSION"));

        verify_units(&system.root);
        // It would hide `/proc/meminfo`.
        assert_eq!(["spine", "spine-agent"].map(|unit| system.settings(unit, "ProcSubset").len()), [0, 0]);
        system.reload("spine", &server);
        wait::until_true("the reload", SOON, || server.output().contains("were read again"));
        agent_registers_a_definition(&system);

        // An upgrade keeps settings and data.
        system.run("echo 'log-level = \"warn\"' >> /etc/spine/spine.toml");
        system.run("dpkg --install /srv/spine_*.deb; grep -q warn /etc/spine/spine.toml");
        assert!(server.stop(SOON).unwrap().unwrap().success());
        // So it does if dpkg has replaced a file that named the mode.
        system.run("sed -i /^governance/d /etc/spine/spine.toml");
        let server = system.start("spine");
        assert!(is_listed(SERVER, "photo"));
        drop(server);

        system.run("apt purge --yes spine");
        assert_eq!(system.run("find /etc /usr -name 'spine*'"), "");
        assert_ne!(system.run("ls /var/lib/spine"), "");
    });
}

#[test]
fn after_the_installation_init_sets_up_a_secure_server() {
    let bare = bare_debian();
    sealed("apt::after_the_installation_init_sets_up_a_secure_server", |place| {
        let system = System { root: overlay(&bare, &place.join("system")) };
        package::deb(repository(), &stripped_binary(place), &system.root.join("srv")).unwrap();
        assert!(system.run("dpkg --install /srv/spine_*.deb").contains("spine init --setup-only"));
        assert_eq!(
            system.run("find /var/lib /etc/systemd -maxdepth 3 -name 'spine' -o -name 'spine.service'"),
            ""
        );

        // The namespace has no other address.
        system.run("cd /root; spine init --setup-only --advertise 127.0.0.1; test -s spine-recovery.txt");
        for _ in ["installed", "upgraded"] {
            let mut server = system.start("spine");
            assert_eq!(status_of("PUT", &format!("http://{SERVER}/v1/kv/stranger"), &[]), 403);
            system.run("spine service register photo --port 8001");
            assert!(system.run("spine invite server").contains("spine1-"));
            system.run("dpkg --install /srv/spine_*.deb");
            assert!(server.stop(SOON).unwrap().unwrap().success());
        }
        let _server = system.start("spine");
        agent_joins_by_an_invitation(&system);
    });
}

/// Dpkg would interrupt the upgrade of a user whose file differs from both the old and the new one. `--setup-only` of
/// release 0.7.0 has made two lines comments.
#[test]
fn the_conffiles_are_those_of_the_previous_release() {
    let place = tempfile::tempdir().unwrap();
    let roots = [old_release::package_sources(&release::previous(), place.path()), repository().into()];
    for file in ["deploy/debian/conffiles", "deploy/spine.toml", "deploy/systemd/spine-agent.default"] {
        let [old, new] = roots.each_ref().map(|root| fs::read_to_string(root.join(file)).unwrap());
        let old = old.replace("\ngrpc-addr", "\n# grpc-addr").replace("\ngovernance", "\n# governance");
        assert_eq!(new, old, "{file}");
    }
}

/// Enables both units, and checks that systemd has nothing to say about them.
fn verify_units(root: &Path) {
    let units = ["spine.service", "spine-agent.service"];
    must(Command::new("systemctl").arg("--root").arg(root).arg("enable").args(units));
    let mut verify = Command::new("systemd-analyze");
    // The bare system lacks systemd's own units, on which all others depend. Manual pages would be looked for
    // outside of it.
    verify.args(["verify", "--recursive-errors=no", "--man=no", "--root"]).arg(root);
    let verified = verify.args(units).output().unwrap();
    assert!(verified.status.success() && verified.stderr.is_empty(), "{verified:?}");
}

fn agent_joins_by_an_invitation(system: &System) {
    system.run("spine invite host | grep -o 'spine1-[^ ]*' | head -1 > /root/invitation");
    let join = "spine agent --join $(cat /root/invitation) --setup-only";
    system.run(&format!("{join} --name web7"));
    // The server has the default port. `SPINE_AGENT_JOIN` stays empty, as it is packaged.
    system.run("echo SPINE_HTTP_ADDR=127.0.0.1:8510 >> /etc/default/spine-agent");
    let _agent = system.start("spine-agent");
    wait::until_true("the agent's node", SOON, || system.run("spine nodes").contains("web7"));

    // A used invitation stays used, so systemd must not try it again each second.
    let refused = system.shell(&format!("{join} --name web8 --data-dir /tmp/web8")).output().unwrap();
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert_eq!(system.settings("spine-agent", "RestartPreventExitStatus"), ["2 4"]);
}

fn agent_registers_a_definition(system: &System) {
    // The server has the default name and port.
    let settings = "SPINE_AGENT_JOIN=127.0.0.1\nSPINE_NAME=web7\nSPINE_HTTP_ADDR=127.0.0.1:8510";
    system.run(&format!("echo '{settings}' >> /etc/default/spine-agent"));
    let agent = system.start("spine-agent");
    system.run("echo 'service { name = \"web\" }' > /etc/spine/agent.d/web.hcl");
    system.reload("spine-agent", &agent);
    wait::until_true("the agent's service", SOON, || is_listed(SERVER, "web"));
    system.run("rm /etc/spine/agent.d/web.hcl");
}
