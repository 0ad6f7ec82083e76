//! Real web servers, which tell how they have read a path.

use std::{
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
};

use spine_testbed::process::Process;
use spine_tests::{compat, spine_process::free_address};

use crate::{
    mesh::{Mesh, WITHIN},
    wire::exchange,
};

/// Running server with its sidecar.
pub(super) struct Server {
    /// Name of its service.
    pub name: &'static str,
    pub address: SocketAddr,
    _processes: [Process; 2],
}

/// Answer of a server or a proxy.
#[derive(Debug)]
pub(super) struct Answer {
    pub status: u16,
    /// Path that arrived at the server. Empty unless the status is 200.
    pub arrived: String,
    /// Paths that the server has made of it.
    pub readings: Vec<String>,
}

impl Server {
    pub(super) fn tomcat(mesh: &Mesh) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/envoy/tomcat");
        let address = free_address();
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "--class-path"])
            .arg(compat::java_class_path("tomcat", &folder));
        java.arg(folder.join("Main.java")).arg(address.port().to_string()).arg(mesh.file("tomcat"));
        Self::start(mesh, "tomcat", address, &mut java)
    }

    pub(super) fn python(mesh: &Mesh) -> Self {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/envoy/paths.py");
        let address = free_address();
        Self::start(
            mesh,
            "python",
            address,
            Command::new("python3").arg(program).arg(address.port().to_string()),
        )
    }

    fn start(mesh: &Mesh, name: &'static str, address: SocketAddr, command: &mut Command) -> Self {
        let mut process = Process::new(name, mesh.file(&format!("{name}.log")));
        process.start(command).unwrap();
        mesh.set_protocol(name, "http");
        mesh.set_intention("*", name, "allow");
        mesh.register(name, name, address.port());
        process.await_ready(WITHIN, || TcpStream::connect(address).is_ok()).unwrap();
        Self { name, address, _processes: [mesh.sidecar(name, ""), process] }
    }
}

pub(super) fn get(to: SocketAddr, host: &str, path: &str) -> Answer {
    let response = exchange(to, host, &format!("GET {path}"));
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{path}: {response:?}"));
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let mut lines = body.lines().filter(|_| status == 200).map(str::to_owned);
    Answer { status, arrived: lines.next().unwrap_or_default(), readings: lines.collect() }
}
