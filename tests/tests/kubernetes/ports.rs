//! Requests for a Secret through every API, at every port on which a server listens.

use std::{collections::BTreeSet, fs};

use prost::Message;
use spine_etcd_proto::etcdserverpb::RangeRequest;
use spine_proto::v1::GetRequest;
use spine_testbed::process::Process;

use crate::{SOON, node::Node};

/// Content of the Secret. In Base64 it contains `ENCODED`, at whichever offset it begins.
pub(crate) const PASSWORD: &str = "zzzzzzzzzzzzzzzz";
const ENCODED: &str = "enp6enp6enp6";
const KEY: &str = "/registry/secrets/shop/db";

/// Way to connect: the scheme, and the files of a certificate below `/etc/kubernetes/pki`.
#[derive(Clone, Copy, Debug)]
struct Caller(&'static str, Option<&'static str>);

const PLAIN: Caller = Caller("http", None);
/// Callers without a credential. The last one has a certificate of Kubernetes' own CA.
const STRANGERS: [Caller; 3] =
    [PLAIN, Caller("https", None), Caller("https", Some("apiserver-kubelet-client"))];
const API_SERVER: Caller = Caller("https", Some("apiserver-etcd-client"));
const PEER: Caller = Caller("https", Some("etcd/peer"));

struct Request {
    path: &'static str,
    body: Body,
    /// Part of the response if the request is served.
    served: &'static str,
}

enum Body {
    None,
    Json(&'static str),
    Grpc(Vec<u8>),
}

const HELLO: &str = "/spine.internal.v1.Hello/Hello";
const ETCD_RANGE: &str = "/etcdserverpb.KV/Range";

fn requests() -> [Request; 5] {
    let range = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
    let get = GetRequest { key: KEY.into(), ..GetRequest::default() };
    // `KEY` in Base64.
    let json = r#"{"key": "L3JlZ2lzdHJ5L3NlY3JldHMvc2hvcC9kYg=="}"#;
    [
        Request { path: "/v1/kv/?recurse", body: Body::None, served: ENCODED },
        Request { path: "/spine.v1.KV/Get", body: Body::Grpc(get.encode_to_vec()), served: PASSWORD },
        Request { path: ETCD_RANGE, body: Body::Grpc(range.encode_to_vec()), served: PASSWORD },
        Request { path: "/v3/kv/range", body: Body::Json(json), served: ENCODED },
        // A caller whose introduction is read may also join, and gets all data.
        Request { path: HELLO, body: Body::Grpc(Vec::new()), served: "malformed%20introduction" },
    ]
}

/// Checks that only the holders of the right certificates are served.
pub(crate) fn assert_closed(nodes: &[Node]) {
    assert_an_open_server_serves_all_requests(&nodes[0]);
    for node in nodes {
        let server = node.process("spine");
        let ports = ports(node, server);
        for (port, stranger) in ports.iter().flat_map(|port| STRANGERS.map(|stranger| (port, stranger))) {
            assert_eq!(served(node, port, stranger), [""; 0], "{stranger:?} at {port}");
        }
        let [etcd, peers] = [2379, 2380].map(|port| format!("{}:{port}", node.address));
        assert!(served(node, &etcd, API_SERVER).contains(&ETCD_RANGE));
        assert_eq!(served(node, &peers, PEER), [HELLO]);
        assert_eq!(served(node, &peers, API_SERVER), [""; 0]);
        assert_eq!(ports, [etcd, peers, "127.0.0.1:2379".into(), "127.0.0.1:2381".into()].into());
        // Nor was there a moment with plain text after the restore.
        assert!(!server.output().contains("refused from now on"));
    }
}

/// Otherwise a request that is wrong in itself would pass for one that was refused.
fn assert_an_open_server_serves_all_requests(node: &Node) {
    let mut server = Process::new("open server", node.home().join("open.log"));
    let command =
        "spine serve --governance open --data-dir open --etcd-addr 127.0.0.1:8379 --peer-addr 127.0.0.1:8300";
    server.start(node.exec().args(command.split(' '))).unwrap();
    server.await_ready(SOON, || node.attempt(&format!("spine kv put {KEY} {PASSWORD}")).is_ok()).unwrap();
    let paths: BTreeSet<_> = ports(node, &server).iter().flat_map(|port| served(node, port, PLAIN)).collect();
    assert_eq!(paths, requests().map(|request| request.path).into());
}

/// Addresses on which a process listens. Checks that all of them are those of TCP.
fn ports(node: &Node, process: &Process) -> BTreeSet<String> {
    let owner = format!("pid={},", process.id().unwrap());
    let sockets = node.run("ss --no-header --listening --numeric --processes --tcp --udp --unix");
    let address = |line: &str| {
        assert!(line.starts_with("tcp"), "{line}");
        line.split_whitespace().nth(4).unwrap().to_owned()
    };
    sockets.lines().filter(|line| line.contains(&owner)).map(address).collect()
}

/// Paths of the requests that are served at an address.
fn served(node: &Node, address: &str, Caller(scheme, certificate): Caller) -> Vec<&'static str> {
    let is_served = |request: &Request| {
        let mut curl = node.exec();
        curl.args(["curl", "--insecure", "--dump-header", "-", "--max-time", &SOON.as_secs().to_string()]);
        if let Some(files) = certificate {
            let files = format!("/etc/kubernetes/pki/{files}");
            curl.args(["--cert", &format!("{files}.crt"), "--key", &format!("{files}.key")]);
        }
        match &request.body {
            Body::None => {}
            Body::Json(text) => {
                curl.args(["--data", text]);
            }
            Body::Grpc(message) => {
                let length = u32::try_from(message.len()).unwrap().to_be_bytes();
                fs::write(node.home().join("message"), [&[0], &length[..], message].concat()).unwrap();
                curl.args(["--http2-prior-knowledge", "--header", "content-type: application/grpc"]);
                curl.args(["--data-binary", "@message"]);
            }
        }
        let response = curl.arg(format!("{scheme}://{address}{}", request.path)).output().unwrap().stdout;
        String::from_utf8_lossy(&response).contains(request.served)
    };
    requests().iter().filter(|request| is_served(request)).map(|request| request.path).collect()
}
