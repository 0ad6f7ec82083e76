//! Rules for requests that the fake client of the integration tests doesn't send.

use super::*;
use crate::envoy;

/// Stream whose target has listeners with these names.
fn with_listeners(protocol: Protocol, names: &[&str]) -> Stream {
    let (mut stream, mut target) = (Stream::new(protocol, ClientKind::Grpc), Snapshot::default());
    for name in names {
        target.add(Resource::new(name, &envoy::Listener { name: (*name).into(), ..Default::default() }));
    }
    stream.set_target(target).unwrap();
    stream
}

fn texts(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

fn changed(added: &[&str], removed: &[&str]) -> RequestedNames {
    RequestedNames::Changed { added: texts(added), removed: texts(removed), versions: BTreeMap::new() }
}

fn all(names: &[&str]) -> RequestedNames {
    RequestedNames::All { names: texts(names), version: Version::default() }
}

/// Sends a request for listeners, and describes the response.
fn ask(stream: &mut Stream, nonce: u64, names: RequestedNames) -> String {
    let request = Request { kind: Listener, names, nonce: Some(nonce), error: None };
    stream.receive(request, Duration::ZERO).unwrap();
    stream.next(Duration::ZERO).unwrap().map_or("nothing".into(), |response| {
        let sent = response.resources.iter().map(|resource| format!("+{}", resource.name));
        sent.chain(response.removed.iter().map(|name| format!("-{name}"))).collect()
    })
}

#[test]
fn each_subscription_is_answered() {
    let mut stream = with_listeners(Protocol::Delta, &["a", "b"]);
    assert_eq!(ask(&mut stream, 0, changed(&["a", "unknown"], &[])), "+a-unknown");
    assert_eq!(ask(&mut stream, 1, changed(&[], &[])), "nothing");
    assert_eq!(ask(&mut stream, 0, changed(&["a"], &[])), "+a");
}

#[test]
fn a_wildcard_can_be_added_and_removed() {
    let mut stream = with_listeners(Protocol::Delta, &["a", "b"]);
    assert_eq!(ask(&mut stream, 0, changed(&["a"], &[])), "+a");
    assert_eq!(ask(&mut stream, 1, changed(&["*"], &[])), "+b");
    assert_eq!(ask(&mut stream, 2, changed(&[], &["*"])), "nothing");
    assert_eq!(ask(&mut stream, 0, changed(&["*"], &[])), "+b");
}

#[test]
fn no_names_are_a_wildcard_only_before_the_first_name() {
    let mut stream = with_listeners(Protocol::StateOfTheWorld, &["a", "b"]);
    assert_eq!(ask(&mut stream, 0, all(&[])), "+a+b");
    assert_eq!(ask(&mut stream, 1, all(&["a"])), "+a");
    assert_eq!(ask(&mut stream, 2, all(&[])), "nothing");
}

#[test]
fn an_old_nonce_acknowledges_nothing() {
    let mut stream = with_listeners(Protocol::StateOfTheWorld, &["a", "b"]);
    assert_eq!(ask(&mut stream, 0, all(&["a"])), "+a");
    assert_eq!(ask(&mut stream, 0, all(&["a", "b"])), "nothing");
    assert_eq!(ask(&mut stream, 1, all(&["a", "b"])), "+a+b");
    assert_eq!(ask(&mut stream, 1, all(&["a", "b"])), "nothing");
    assert!(!stream.is_acknowledged(Listener));
}

#[test]
fn an_empty_list_is_sent_too() {
    assert_eq!(ask(&mut with_listeners(Protocol::Delta, &[]), 0, changed(&[], &[])), "");
    assert_eq!(ask(&mut with_listeners(Protocol::StateOfTheWorld, &[]), 0, all(&[])), "");
}

#[test]
fn retired_resources_are_limited() {
    let (mut stream, mut target) = (with_listeners(Protocol::Delta, &[]), Snapshot::default());
    for number in 0..=limits::RETIRED_RESOURCES_MAX {
        target.add(Resource::new(&number.to_string(), &envoy::Cluster::default()));
    }
    assert_eq!(stream.set_target(target), Ok(()));
    assert_eq!(stream.set_target(Snapshot::default()), Err(StreamError::Retired));
}
