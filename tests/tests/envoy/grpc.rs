//! gRPC's own xDS client, and Envoy's own definitions of the messages.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;
use spine_tests::{
    compat::{must, python_environment},
    spine_process::free_address,
    wait::until_true,
};

use crate::{
    load::{Answers, SAMPLE, assert_80_20},
    mesh::{Mesh, WITHIN},
};

fn python(script: &str) -> Command {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/envoy");
    let mut python =
        Command::new(python_environment("grpcio", &folder.join("requirements-grpc.txt")).join("bin/python"));
    python.arg(folder.join(script)).env("no_grpc_proxy", "127.0.0.1");
    python
}

#[test]
fn our_definitions_match_envoys() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, spine_xds::envoy::FILE_DESCRIPTOR_SET).unwrap();
    must(python("definitions.py").arg(file.path()));
}

#[test]
fn grpcio_follows_a_shift() {
    let (mesh, _server) = Mesh::secured();
    let ports = ["v1", "v2"].map(|id| {
        let port = free_address().port();
        mesh.register("api", id, port);
        port.to_string()
    });
    let mut program = python("versions.py")
        .args(ports)
        .env("GRPC_XDS_BOOTSTRAP_CONFIG", mesh.spine("connect grpc").unwrap())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    let mut tell = |command: &str| -> Answers {
        writeln!(program.stdin.as_ref().unwrap(), "{command}").unwrap();
        serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap()
    };
    until_true("both versions", WITHIN, || tell("call xds:///api 10").keys().eq(["v1", "v2"]));

    tell("begin-load xds:///api");
    mesh.spine("split api v1=80 v2=20 --protocol grpc --wait").unwrap();
    assert_80_20("grpcio", || tell(&format!("call xds:///api {SAMPLE}")));
    mesh.spine("split api v1=0 v2=100 --wait").unwrap();
    // gRPC acknowledges routes just before its channels use them.
    until_true("the shift", WITHIN, || tell("call xds:///api 200").keys().eq(["v2"]));
    mesh.put("agent/service/deregister/v1", &Value::Null);
    tell("stop-v1");
    mesh.spine("split api v2=100 --wait").unwrap();
    assert!(tell("call xds:///api 200").keys().eq(["v2"]));
    let answers = tell("end-load");
    println!("grpcio: shift to 0/100 and removal of v1: {answers:?}");
    assert!(answers.keys().eq(["v1", "v2"]));
    assert_eq!(mesh.status("grpc")["last_rejection"], "");

    // The same service through a gateway and a sidecar, which needs HTTP/2 all the way.
    let front = free_address();
    mesh.set_intention("gateway", "api", "allow");
    let _proxies =
        [mesh.sidecar("v2", ""), mesh.envoy("gateway", &format!("gateway --listen {front} --route /=api"))];
    until_true("a call through Envoy", WITHIN, || tell(&format!("call {front} 10")).keys().eq(["v2"]));
    assert!(program.wait().unwrap().success());
}
