//! System packages that the tests need. Each Debian package is installed only if its program is missing.

use std::process::Command;

use crate::install;

/// Commands that succeed if a package is there, and the name of the package.
const NEEDED: &[(&[&str], &str)] = &[
    // Virtual environments for Python packages.
    (&["python3", "-c", "import ensurepip, venv"], "python3-venv"),
    // Disables fdatasync in the proof that a power-cut test can fail.
    (&["strace", "--version"], "strace"),
    // Small ext4 images on loop devices, for power cuts.
    (&["mkfs.ext4", "-V"], "e2fsprogs"),
    (&["losetup", "--version"], "mount"),
    // Wall clock of a single server. The library is checked, because the program alone is useless.
    (&["sh", "-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"], "libfaketime"),
    // Packages: a bare system, the image, the units, YAML and the wheel.
    (&["mmdebstrap", "--version"], "mmdebstrap"),
    (&["curl", "--version"], "curl"),
    (&["buildah", "--version"], "buildah"),
    (&["runc", "--version"], "runc"),
    (&["podman", "--version"], "podman"),
    // Podman publishes ports with it.
    (&["iptables", "--version"], "iptables"),
    (&["systemd-nspawn", "--version"], "systemd-container"),
    (&["systemd-analyze", "--version"], "systemd"),
    (&["/usr/bin/python3", "-c", "import yaml"], "python3-yaml"),
    (&["python3", "-m", "pip", "--version"], "python3-pip"),
    // Manual pages and completions of the Debian package.
    (&["man", "--version"], "man-db"),
    (&["zsh", "--version"], "zsh"),
    (&["fish", "--version"], "fish"),
    // Network devices in the namespaces of tests.
    (&["ip", "-V"], "iproute2"),
    // The move of a Kubernetes cluster waits for the end of processes.
    (&["pgrep", "--version"], "procps"),
    // Clients of the DNS port.
    (&["dig", "-v"], "bind9-dnsutils"),
    (&["haproxy", "-v"], "haproxy"),
    (&["nginx", "-v"], "nginx-light"),
    (&["dnsmasq", "--version"], "dnsmasq-base"),
    // Browser for the web page.
    (&["chromium", "--version"], "chromium"),
    // Old registry of the mirror.
    (&["etcd", "--version"], "etcd-server"),
    // Clients of etcd's API: etcdctl, the build of the crate `etcd-client`, and the database under
    // Patroni.
    (&["etcdctl", "version"], "etcd-client"),
    (&["protoc", "--version"], "protobuf-compiler"),
    (&["ls", "/usr/include/google/protobuf/struct.proto"], "libprotobuf-dev"),
    (&["sh", "-c", "ls /usr/lib/postgresql/*/bin/initdb"], "postgresql"),
    // Alerts and dashboard. The package brings promtool.
    (&["prometheus", "--version"], "prometheus"),
    // Signs JWTs for logins.
    (&["openssl", "version"], "openssl"),
    // Stops a disk.
    (&["fsfreeze", "--version"], "util-linux"),
];

/// Installs the missing packages. The returned command prints the version of the system.
///
/// # Errors
/// A package is missing and can't be installed.
pub(crate) fn packages() -> Result<Command, String> {
    let missing: Vec<_> =
        NEEDED.iter().filter(|(probe, _)| !runs(probe)).map(|(_, package)| *package).collect();
    if !missing.is_empty() {
        if !install::is_root() {
            return Err(format!("missing, and only root may install: {}", missing.join(" ")));
        }
        install::must(Command::new("apt-get").args(["update", "--quiet"]))?;
        let mut install = Command::new("apt-get");
        install.args(["install", "--yes", "--quiet", "--no-install-recommends"]).args(&missing);
        install::must(&mut install)?;
    }
    let mut said = Command::new("uname");
    said.arg("-sr");
    Ok(said)
}

fn runs(probe: &[&str]) -> bool {
    let Some((program, arguments)) = probe.split_first() else {
        return false;
    };
    Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
}
