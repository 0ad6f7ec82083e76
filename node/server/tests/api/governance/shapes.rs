//! Every shape of a request for keys is judged like the plain call: inside of a transaction, with a lease,
//! and over an open range.

use spine_core::{
    Command, Guard, LeaseGrant, LeaseId, Put, Repeat, Ttl,
    access::{Access, Mode, NamePattern},
};
use spine_native::{Settings, services};
use spine_proto::v1::{
    self, compare::Operand, key_range::Range, kv_client::KvClient, lease_client::LeaseClient, txn_op::Op,
};
use spine_registry::Registry;
use tonic::{Code, Request, Status, service::Routes};

use super::Governed;

/// Results of requests, each with its name.
type Results = Vec<(&'static str, Result<(), Status>)>;

/// Request with the token of the test.
fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let token = "Bearer writer".parse().unwrap();
    request.metadata_mut().insert("authorization", token);
    request
}

fn put(key: &str, lease: Option<LeaseId>) -> v1::PutRequest {
    v1::PutRequest {
        key: key.to_owned().into(),
        value: "new".into(),
        lease: lease.map_or_else(Default::default, id),
        ..v1::PutRequest::default()
    }
}

fn id(LeaseId(id): LeaseId) -> bytes::Bytes {
    id.to_be_bytes().to_vec().into()
}

fn txn(then: Vec<Op>, otherwise: Vec<Op>) -> v1::TxnRequest {
    let ops = |ops: Vec<Op>| ops.into_iter().map(|op| v1::TxnOp { op: Some(op) }).collect();
    v1::TxnRequest { then: ops(then), otherwise: ops(otherwise), ..v1::TxnRequest::default() }
}

/// Operation that the token allows.
fn own() -> Op {
    let range = Range::Key("app/photo/own".into());
    Op::Read(v1::TxnRead { range: Some(v1::KeyRange { range: Some(range) }), ..v1::TxnRead::default() })
}

/// Condition on a range, whose first key has been written.
fn compare(range: v1::KeyRange) -> v1::Compare {
    v1::Compare {
        range: Some(range),
        relation: v1::Relation::Greater.into(),
        operand: Some(Operand::Version(0)),
    }
}

/// Requests for a range of keys, in every shape.
async fn ask_for(routes: &Routes, range: &v1::KeyRange) -> Results {
    let mut kv = KvClient::new(routes.clone().prepare());
    let range = || Some(range.clone());
    let read = || Op::Read(v1::TxnRead { range: range(), ..v1::TxnRead::default() });
    let delete = || v1::DeleteRequest { range: range(), ..v1::DeleteRequest::default() };
    let condition = || compare(range().unwrap());
    let list = v1::ListRequest { range: range(), ..v1::ListRequest::default() };
    let count = v1::CountRequest { range: range(), ..v1::CountRequest::default() };
    let scan = v1::ScanRequest { range: range(), ..v1::ScanRequest::default() };
    let conditional = v1::TxnRequest { when: vec![condition()], ..txn(vec![own()], Vec::new()) };
    let scanned = match kv.scan(request(scan)).await {
        Ok(stream) => stream.into_inner().message().await.map(drop),
        Err(refused) => Err(refused),
    };
    vec![
        ("list", kv.list(request(list)).await.map(drop)),
        ("count", kv.count(request(count)).await.map(drop)),
        ("scan", scanned),
        ("read in a transaction", kv.txn(request(txn(vec![own(), read()], Vec::new()))).await.map(drop)),
        ("read in the other list", kv.txn(request(txn(vec![own()], vec![read()]))).await.map(drop)),
        ("condition", kv.txn(request(conditional)).await.map(drop)),
        ("check", kv.txn(request(txn(vec![own(), Op::Check(condition())], Vec::new()))).await.map(drop)),
        (
            "delete in the other list",
            kv.txn(request(txn(vec![own()], vec![Op::Delete(delete())]))).await.map(drop),
        ),
        (
            "delete in a transaction",
            kv.txn(request(txn(vec![own(), Op::Delete(delete())], Vec::new()))).await.map(drop),
        ),
        ("delete", kv.delete(request(delete())).await.map(drop)),
    ]
}

/// Writes of one key in every shape. The lease already holds another key of the same folder.
async fn write_to(routes: &Routes, folder: &str, lease: LeaseId) -> Results {
    let (mut kv, mut leases) =
        (KvClient::new(routes.clone().prepare()), LeaseClient::new(routes.clone().prepare()));
    let key = format!("{folder}new");
    let locking = || v1::LockKey { key: key.clone().into(), lease: id(lease), ..v1::LockKey::default() };
    let there = || Op::Put(put(&key, None));
    let get = v1::GetRequest { key: key.clone().into(), ..v1::GetRequest::default() };
    let attached = || put("app/photo/attached", Some(lease));
    let mut results = vec![
        ("put", kv.put(request(put(&key, None))).await.map(drop)),
        ("get", kv.get(request(get)).await.map(drop)),
        ("put in a transaction", kv.txn(request(txn(vec![own(), there()], Vec::new()))).await.map(drop)),
        ("put in the other list", kv.txn(request(txn(vec![own()], vec![there()]))).await.map(drop)),
        ("lock", kv.txn(request(txn(vec![Op::Lock(locking())], Vec::new()))).await.map(drop)),
        ("unlock", kv.txn(request(txn(vec![Op::Unlock(locking())], Vec::new()))).await.map(drop)),
        ("lease of other keys", kv.put(request(attached())).await.map(drop)),
        (
            "such a lease in a transaction",
            kv.txn(request(txn(vec![Op::Put(attached())], Vec::new()))).await.map(drop),
        ),
    ];
    let renew = v1::LeaseRenewRequest { id: id(lease) };
    results.push(("renewal of the lease", leases.renew(request(renew)).await.map(drop)));
    let revoke = v1::LeaseRevokeRequest { id: id(lease) };
    results.push(("end of the lease", leases.revoke(request(revoke)).await.map(drop)));
    results
}

/// Starts a registry in which the token `writer` may write the keys below `app/photo/`, and everything needs
/// a credential.
async fn start() -> (Governed, Routes) {
    let governed = Governed::start(Mode::All, false).await;
    let names = NamePattern::Prefix("app/photo/".into());
    governed.key_policy("writer", names, Access::Write).await;
    governed.link_token("writer").await;
    let routes = services(governed.local.clone(), Settings::default());
    (governed, routes)
}

#[tokio::test]
async fn each_shape_of_a_request_is_judged_like_the_plain_call() {
    let (governed, routes) = start().await;
    for (folder, lease) in [("app/web/", LeaseId(1)), ("app/photo/", LeaseId(2))] {
        let ttl = Ttl::seconds(60);
        governed.apply(Command::LeaseGrant(LeaseGrant { id: lease, ttl })).await;
        let leased = Put {
            key: format!("{folder}leased").into(),
            value: "x".into(),
            flags: 0,
            lease: Some(lease),
            guard: Guard::Always,
            repeat: Repeat::Write,
        };
        governed.apply(Command::Put(leased)).await;
        let before = governed.local.hub().newest().digest();
        let mut results = write_to(&routes, folder, lease).await;
        let range = Range::Prefix(folder.to_owned().into());
        results.extend(ask_for(&routes, &v1::KeyRange { range: Some(range) }).await);
        for (name, result) in results {
            match result {
                Ok(()) => assert_eq!(folder, "app/photo/", "{name} was allowed"),
                Err(refused) => assert_eq!(
                    (folder, refused.code()),
                    ("app/web/", Code::PermissionDenied),
                    "{name}: {refused:?}"
                ),
            }
        }
        if folder == "app/web/" {
            assert_eq!(governed.local.hub().newest().digest(), before, "nothing was written");
        }
    }
}

/// The token's own keys are within these ranges, and so are others.
#[tokio::test]
async fn ranges_beyond_the_rights_are_refused_in_each_shape() {
    let (governed, routes) = start().await;
    let interval = |start: &'static str, end: Option<&'static str>| {
        Range::Interval(v1::KeyInterval { start: start.into(), end: end.map(Into::into) })
    };
    let before = governed.local.hub().newest().digest();
    for range in [
        interval("app/photo/", None),
        interval("", None),
        interval("app/photo/", Some("app/photo0\0")),
        interval("app/photo", Some("app/photo0")),
        Range::Prefix("app/photo".into()),
        Range::Prefix("".into()),
    ] {
        let range = v1::KeyRange { range: Some(range) };
        for (name, result) in ask_for(&routes, &range).await {
            let code = result.map_err(|refused| refused.code());
            assert_eq!(code, Err(Code::PermissionDenied), "{name} of {range:?}");
        }
    }
    assert_eq!(governed.local.hub().newest().digest(), before, "nothing was written");
}
