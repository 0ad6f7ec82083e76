//! Grants as credentials: what they allow to read, and that no damaged one is accepted.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use http::StatusCode;
use proptest::prelude::*;
use spine_core::{
    AccessBootstrap, Command, Dialect, GovernanceChange, GovernanceUpdate, GrantRevocation, Rejection, Ttl,
    WallTime,
    access::{
        Access, AccessSettings, Authority, CredentialId, Mode, NamePattern, Reason, Resource, Rule, RuleSet,
        Token,
    },
};
use spine_fixtures::governed::{Governed, client};
use spine_grant::{Caveats, Contents, NewGrant, Restrictions, SigningKey, issue, narrow};
use spine_registry::{
    Context, Error, Registry,
    access::{Sender, Write},
    registry::Credential,
};

/// Time far behind that of the tests, in milliseconds.
const LATER: WallTime = WallTime(1 << 50);

/// Grant that may read the keys below `app/photo/`.
fn reader(key: &SigningKey, caveats: Caveats) -> String {
    let rule = Rule {
        resource: Resource::Key,
        names: NamePattern::Prefix("app/photo/".into()),
        access: Access::List,
    };
    let grant = NewGrant {
        subject: "reader".into(),
        issued: WallTime(0),
        restrictions: Restrictions {
            rules: Some(RuleSet::new([rule]).unwrap()),
            expires: Some(LATER),
            caveats,
            ..Restrictions::default()
        },
    };
    issue(&grant, key).unwrap().as_str().to_owned()
}

async fn start() -> (Governed, SigningKey) {
    let governed = Governed::start(Mode::All, false).await;
    let key = SigningKey::generate();
    let root = Authority::root(key.public().to_bytes());
    governed.change(GovernanceChange::SetAuthority(root)).await;
    (governed, key)
}

#[tokio::test]
async fn a_grant_restricts_what_is_read_until_it_is_revoked() {
    let (governed, key) = start().await;
    let grant = reader(&key, Caveats::default());
    let (status, _, text, is_restricted) = governed.get("/v1/kv/app/?keys", Some(&grant)).await;
    assert_eq!(status, StatusCode::OK, "{text}");
    assert!(is_restricted && text.contains("app/photo/a") && !text.contains("app/web/a"), "{text}");
    let (status, _, text, _) = governed.get("/v1/kv/app/web/a", Some(&grant)).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(text.contains("'reader' lacks permission 'key:read'"), "{text}");
    let ids = vec![Contents::read(&grant).unwrap().blocks[0].id.clone()];
    let revocation = GrantRevocation { ids, expires: Some(LATER) };
    governed.change(GovernanceChange::RevokeGrants(revocation)).await;
    let (status, _, text, _) = governed.get("/v1/kv/app/photo/a", Some(&grant)).await;
    assert_eq!((status, &*text), (StatusCode::FORBIDDEN, "ACL not found: the grant is revoked"));
}

#[tokio::test]
async fn a_grant_is_bound_to_apis_and_networks() {
    let (governed, key) = start().await;
    let grant = reader(
        &key,
        Caveats {
            sources: Some(spine_grant::Networks::new(["10.0.0.0/8".parse().unwrap()])),
            dialects: Some([Dialect::Native].into()),
            ..Caveats::default()
        },
    );
    let refusal = async |dialect, peer: Option<&str>| {
        let cx = Context {
            credential: Some(Credential::Secret(grant.as_str().into())),
            peer: peer.map(Into::into),
            ..Context::new(dialect)
        };
        let lease = Command::HoldRelease;
        match governed.local.propose(&cx, lease).await {
            Err(Error::Refused(Rejection::Forbidden(refusal))) => refusal.reason,
            other => panic!("{other:?} is no refusal"),
        }
    };
    for (dialect, peer, expected) in [
        (Dialect::Consul, Some("10.0.0.1:80"), Reason::WrongDialect),
        (Dialect::Native, Some("11.0.0.1:80"), Reason::WrongSource),
        (Dialect::Native, Some("unix"), Reason::WrongSource),
        (Dialect::Native, None, Reason::WrongSource),
        (Dialect::Native, Some("10.0.0.1:80"), Reason::NoRule),
        (Dialect::Native, Some("[::ffff:10.0.0.1]:80"), Reason::NoRule),
    ] {
        assert_eq!(refusal(dialect, peer).await, expected, "{dialect:?} {peer:?}");
    }
}

/// Id under which the use of a grant is counted, if it is valid.
fn counted(governed: &Governed, grant: &str) -> Option<CredentialId> {
    let state = governed.local.hub().newest();
    governed.local.access().credential_id(&state, Sender::from(&client(grant)))
}

/// Otherwise a holder could narrow a grant again and again, and each would have its own share of the server.
#[tokio::test]
async fn narrowed_grants_count_as_one_client_and_invalid_ones_as_none() {
    let (governed, key) = start().await;
    let counted = |grant: &str| counted(&governed, grant);
    let grant = reader(&key, Caveats::default());
    let id = counted(&grant);
    assert!(id.is_some());
    let shorter = |expires| Restrictions { expires: Some(expires), ..Restrictions::default() };
    let narrowed = [LATER, WallTime(LATER.0 - 1)].map(|expires| narrow(&grant, &shorter(expires)).unwrap());
    assert!(narrowed.iter().all(|narrowed| counted(narrowed.as_str()) == id));
    // A sender could take another one for each request.
    let expired = narrow(&grant, &shorter(WallTime(60_000))).unwrap();
    governed.local.advance(Ttl::seconds(3_600));
    for invalid in [expired.as_str(), "forged", &*reader(&SigningKey::generate(), Caveats::default())] {
        assert_eq!(counted(invalid), None, "{invalid}");
    }
    assert_eq!(counted(&grant), id);
}

/// Whatever a stranger sends instead of a grant is refused, and the server goes on.
#[test]
fn no_damaged_or_random_text_is_accepted() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (governed, key) = runtime.block_on(start());
    let grant = reader(&key, Caveats::default());
    let is_refused = |text: &str| {
        let cx = client(text);
        let asked = governed.local.propose(&cx, Command::HoldRelease);
        match runtime.block_on(asked) {
            Err(Error::Refused(Rejection::Forbidden(refusal))) => matches!(
                refusal.reason,
                Reason::Malformed
                    | Reason::BadSignature
                    | Reason::UnknownAuthority
                    | Reason::UnknownCredential
            ),
            _ => false,
        }
    };
    assert!(!is_refused(&grant), "the whole grant only lacks the right");
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let damage = (0..grant.len(), "[A-Za-z0-9_-]", any::<bool>());
    proptest!(config.clone(), |((at, letter, is_cut) in damage)| {
        let rest = if is_cut { "" } else { &grant[at + 1..] };
        let damaged = format!("{}{letter}{rest}", &grant[..at]);
        prop_assume!(damaged != grant);
        // Some bytes around the signed blocks have no meaning. The grant stays the same without them.
        let is_same = || counted(&governed, &damaged) == counted(&governed, &grant);
        prop_assert!(is_refused(&damaged) || is_same(), "{damaged}");
    });
    proptest!(config, |(text in ".{0,600}")| {
        prop_assert!(is_refused(&text), "{text}");
    });
}

/// The leader has one task for all writes, so other servers don't send it credentials that they know to be
/// forged.
#[tokio::test]
async fn a_forged_grant_is_refused_before_it_is_sent_to_the_leader() {
    let (governed, key) = start().await;
    let (write, first) = (Command::HoldRelease, bootstrap());
    let screen = |credential: &str, command| {
        let cx = client(credential);
        let state = governed.local.hub().newest();
        let screened = governed.local.access().screen(&state, Sender::from(&cx), Write::Command(command));
        screened.map_err(|rejection| match rejection {
            Rejection::Forbidden(refusal) => refusal.reason,
            other => panic!("{other:?}"),
        })
    };
    let valid = reader(&key, Caveats::default());
    let forged = format!("{}{}", &valid[..valid.len() - 8], "AAAAAAAA");
    let foreign = reader(&SigningKey::generate(), Caveats::default());
    assert_eq!(screen(&forged, &write), Err(Reason::BadSignature));
    assert_eq!(screen(&valid[..valid.len() / 2], &write), Err(Reason::Malformed));
    // The leader may know a token or an authority that is new.
    for credential in [&*valid, &*foreign, "unknown"] {
        assert_eq!(screen(credential, &write), Ok(true), "{credential}");
    }
    // A write that needs no credential is sent without it.
    assert_eq!(screen(&forged, &first), Ok(false));
    let open = GovernanceChange::SetSettings(AccessSettings::default());
    governed.change(open).await;
    assert_eq!(screen(&forged, &write), Ok(false));
}

/// Command that creates the first management token.
fn bootstrap() -> Command {
    let bootstrap = AccessBootstrap { token: Token::default(), reset: None };
    let update = GovernanceUpdate::always(GovernanceChange::Bootstrap(bootstrap));
    Command::Governance(Box::new(update))
}
