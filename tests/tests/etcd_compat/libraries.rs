//! Client libraries, each on one server and on three.
//!
//! On three servers a program has one more check. It writes keys while the leader is killed. A watch that
//! began on the leader continues on another server, and must yield each key once and in order. A lease must
//! survive. The checks after this one run on the two remaining servers.

use std::process::Command;

use spine_tests::compat;

use crate::{
    program::{folder, go, passes, python},
    servers::Servers,
};

#[test]
fn crate_etcd_client() {
    let program = compat::rust_program("rust_etcd", &folder("rust"));
    on_one_and_three(10, || Command::new(&program));
}

#[test]
fn go_clientv3() {
    on_one_and_three(27, || go("calls"));
}

#[test]
fn kubernetes_load() {
    passes(7, go("kubernetes"), &mut Servers::three());
}

#[test]
fn maven_jetcd() {
    let class_path = compat::java_class_path("jetcd", &folder("java"));
    on_one_and_three(10, || {
        let mut java = Command::new("java");
        // The optimizing compiler costs a short program more time than it saves.
        java.args(["-XX:TieredStopAtLevel=1", "--class-path"]);
        java.arg(&class_path).arg(folder("java").join("Main.java"));
        java
    });
}

#[test]
fn npm_etcd3() {
    let modules = compat::node_modules("npm_etcd3", &folder("npm"));
    on_one_and_three(12, || {
        let mut node = Command::new("node");
        node.env("NODE_PATH", &modules).arg(folder("npm").join("main.js"));
        node
    });
}

#[test]
fn pypi_aetcd() {
    on_one_and_three(10, || python("aetcd"));
}

#[test]
fn pypi_etcd3() {
    on_one_and_three(11, || python("etcd3"));
}

#[test]
fn pypi_etcd3gw() {
    on_one_and_three(9, || python("etcd3gw"));
}

fn on_one_and_three(checks: usize, program: impl Fn() -> Command) {
    passes(checks, program(), &mut Servers::one());
    passes(checks + 1, program(), &mut Servers::three());
}
