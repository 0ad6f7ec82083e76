//! Reads of a governed registry: what a client may not read is refused or left out, and a waiting client
//! notices when it loses a right.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

mod bodies;
mod check_secrets;
mod config_secrets;
mod costs;
mod debug;
mod identities;
mod loopback;
mod metadata;
mod names;
mod shapes;
mod streams;

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use spine_core::{
    AccessBootstrap, Command, Dialect, GetKey, GovernanceChange, GovernanceUpdate, Index, Rejection, State,
    Topic, Ttl, WallTime, WholeState,
    access::{
        Access, AccessSettings, Mode, NamePattern, Policy, Reason, Refusal, Resource, Rule, RuleSet, Token,
    },
};
use spine_fixtures::governed::{Governed, client};
use spine_registry::{
    Context, Error, Read, Registry,
    access::{AccessControl, RefusalObserver, hash_secret},
};
use tower::ServiceExt;

/// Longest wait for something that should happen at once.
const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn an_unreadable_key_is_refused_with_consuls_text() {
    let governed = Governed::start(Mode::All, false).await;
    governed.token("photo", "app/photo/").await;
    let refusal = async |token| {
        let (status, _, text, _) = governed.get("/v1/kv/app/web/a", token).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{text}");
        text
    };
    let lacks = "lacks permission 'key:read' on \"app/web/a\"";
    assert!(refusal(None).await.starts_with(&format!("Permission denied: anonymous token {lacks}.")));
    let known = refusal(Some("photo")).await;
    assert_eq!(known, format!("Permission denied: token with AccessorID 'photo' {lacks}"));
    assert!(refusal(Some("forged")).await.starts_with("ACL system must be bootstrapped"));
    let mut token = Token::default();
    (token.accessor, token.secret) = ("root".into(), hash_secret("root"));
    governed.change(GovernanceChange::Bootstrap(AccessBootstrap { token, reset: None })).await;
    assert_eq!(refusal(Some("forged")).await, "ACL not found");
    let (status, ..) = governed.get("/v1/kv/app/photo/a", Some("photo")).await;
    assert_eq!(status, StatusCode::OK);
    let (status, ..) = governed.get("/v1/kv/app/web/a", Some("root")).await;
    assert_eq!(status, StatusCode::OK);
}

#[tokio::test]
async fn lists_hold_only_what_each_client_may_read() {
    let governed = Governed::start(Mode::All, false).await;
    governed.token("photo", "app/photo/").await;
    governed.token("web", "app/web/").await;
    governed.token("app", "app/").await;
    // The second path is that of blocking queries, whose answers equal requests share.
    for path in ["/v1/kv/app/?keys", "/v1/kv/app/?keys&index=1"] {
        for (token, keys, is_restricted) in [
            ("photo", r#"["app/photo/a","app/photo/b"]"#, true),
            ("web", r#"["app/web/a"]"#, true),
            ("app", r#"["app/photo/a","app/photo/b","app/web/a"]"#, false),
        ] {
            let (status, _, body, restricted) = governed.get(path, Some(token)).await;
            assert_eq!((status, body.as_str(), restricted), (StatusCode::OK, keys, is_restricted), "{path}");
        }
    }
}

#[tokio::test]
async fn a_waiting_query_shrinks_or_ends_with_its_right() {
    let governed = Governed::start(Mode::All, false).await;
    governed.token("photo", "app/photo/").await;
    let path = "/v1/kv/app/?keys";
    let (_, index, ..) = governed.get(path, Some("photo")).await;
    let waiting = format!("{path}&wait=5m&index={index}");
    let wait = governed.get(&waiting, Some("photo"));
    let narrow = governed.policy("photo", "app/photo/a");
    let answers = tokio::time::timeout(PATIENCE, async { tokio::join!(wait, narrow) });
    let ((status, index, keys, _), ()) = answers.await.expect("the answer has changed");
    assert_eq!((status, keys.as_str()), (StatusCode::OK, r#"["app/photo/a"]"#));
    let waiting = format!("{path}&wait=5m&index={index}");
    let wait = governed.get(&waiting, Some("photo"));
    let remove = governed.change(GovernanceChange::RemoveToken("photo".into()));
    let answers = tokio::time::timeout(PATIENCE, async { tokio::join!(wait, remove) });
    let ((status, ..), _) = answers.await.expect("the token is gone");
    assert_eq!(status, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_watch_gets_only_readable_events_and_ends_with_its_credential() {
    let governed = Governed::start(Mode::All, false).await;
    governed.token("photo", "app/photo/").await;
    let start = governed.local.newest_view(&client("photo")).index();
    let mut events = governed.local.events(&client("photo"), vec![Topic::All], start);
    let put = |key: &'static str| {
        let put = spine_core::Put {
            key: key.into(),
            value: "new".into(),
            flags: 0,
            lease: None,
            guard: spine_core::Guard::Always,
            repeat: spine_core::Repeat::Write,
        };
        governed.apply(Command::Put(put))
    };
    put("app/web/a").await;
    let index = put("app/photo/a").await;
    let batch = tokio::time::timeout(PATIENCE, events.next(None)).await.unwrap().unwrap();
    assert_eq!(batch.events.iter().map(|event| event.index).collect::<Vec<_>>(), [index]);
    governed.change(GovernanceChange::RemoveToken("photo".into())).await;
    let ended = tokio::time::timeout(PATIENCE, events.next(None)).await.unwrap();
    assert!(ended.is_err(), "{ended:?}");
}

#[tokio::test]
async fn a_watch_of_all_keys_ends_instead_of_leaving_one_out() {
    let governed = Governed::start(Mode::All, false).await;
    governed.token("photo", "app/photo/").await;
    let start = governed.local.newest_view(&client("photo")).index();
    let interest = vec![Topic::Keys(spine_core::KeyRange::prefix("app/photo/".into()))];
    let mut events = governed.local.events(&client("photo"), interest, start).requiring_all_keys();
    let mut next = Box::pin(events.next(None));
    assert!(futures::poll!(&mut next).is_pending());
    governed.policy("photo", "app/photo/small/").await;
    let ended = tokio::time::timeout(PATIENCE, next).await.unwrap().unwrap_err();
    assert!(ended.to_string().contains(r#"read key prefix "app/photo/""#), "{ended}");
}

#[tokio::test]
async fn reads_are_open_in_the_mode_writes_except_for_the_whole_state() {
    let governed = Governed::start(Mode::Writes, false).await;
    let anybody = Context::new(Dialect::Native);
    let view = governed.local.newest_view(&anybody);
    assert!(view.ask(&GetKey("app/web/a".into())).unwrap().value.is_some());
    match view.ask(&WholeState) {
        Err(Error::Refused(Rejection::Forbidden(refusal))) => {
            assert_eq!(refusal.reason, Reason::NoCredential);
        }
        other => panic!("{other:?}"),
    }
    let (status, _, text, _) = governed.get("/v1/kv/app/web/a", Some("forged")).await;
    assert_eq!(status, StatusCode::OK, "{text}");
}

#[tokio::test]
async fn a_dry_run_refuses_and_hides_nothing() {
    let governed = Governed::start(Mode::All, true).await;
    governed.token("photo", "app/photo/").await;
    for token in [None, Some("forged"), Some("photo")] {
        let (status, _, keys, restricted) = governed.get("/v1/kv/app/?keys", token).await;
        assert_eq!((status, restricted), (StatusCode::OK, false));
        assert!(keys.contains("app/web/a"), "{keys}");
    }
}

/// Counts the refusals.
#[derive(Default)]
struct Refusals(parking_lot::Mutex<Vec<Reason>>);

impl RefusalObserver for Refusals {
    fn refused(&self, refusal: &Refusal, _dialect: Dialect, _is_dry_run: bool) {
        self.0.lock().push(refusal.reason);
    }
}

#[test]
fn a_changed_policy_counts_at_once_for_any_number_of_tokens() {
    let refusals = Arc::new(Refusals::default());
    let access = AccessControl::new("dc1".into(), Ttl(0), || WallTime(0), refusals.clone());
    let mut state = State::new();
    let apply = |state: &mut State, commands: Vec<Command>| {
        let requests = commands.into_iter().map(spine_core::Request::internal).collect();
        let entry = spine_core::Entry { time: spine_core::Time(0), wall: WallTime(0), requests };
        for applied in state.apply(&entry).applied {
            applied.result.unwrap();
        }
    };
    let change = |change| Command::Governance(Box::new(GovernanceUpdate::always(change)));
    let policy = |access| {
        let mut policy = Policy::default();
        (policy.id, policy.name) = ("p".into(), "p".into());
        policy.rules =
            RuleSet::new([Rule { resource: Resource::Key, names: NamePattern::ALL, access }]).unwrap();
        change(GovernanceChange::SetPolicy(policy))
    };
    let mut settings = AccessSettings::default();
    settings.mode = Mode::Writes;
    let count = spine_registry::limits::PRINCIPALS_CACHED_MAX + 10;
    let tokens = (0..count).map(|number| {
        let mut token = Token::default();
        token.accessor = number.to_string().into();
        token.secret = hash_secret(&token.accessor);
        token.links.policies = vec!["p".into()];
        change(GovernanceChange::SetToken(token))
    });
    let first = vec![change(GovernanceChange::SetSettings(settings)), policy(Access::Write)];
    apply(&mut state, first);
    apply(&mut state, tokens.collect());
    let allowed = |state: &State| {
        let may_write = |number: usize| {
            let cx = client(&number.to_string());
            let need = spine_core::access::Need::named(Access::Write, Resource::Key, "k");
            access.require(state, (&cx).into(), &[need]).is_ok()
        };
        (0..count).filter(|number| may_write(*number)).count()
    };
    assert_eq!(allowed(&state), count);
    apply(&mut state, vec![policy(Access::Read)]);
    assert_eq!(allowed(&state), 0);
    assert_eq!(refusals.0.lock().len(), count);
}
