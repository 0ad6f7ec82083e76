//! Grants on three nodes: each reason for a refusal, with nothing written, and revocation while clients
//! write.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::sync::Arc;

use futures::future::join_all;
use spine_core::{
    Command, Dialect, GetKey, GovernanceChange, GrantRevocation, KeyRange, ListKeys, Query, Ttl, WallTime,
    access::{Access, Authority, Mode, NamePattern, Reason, Resource, Rule, RuleSet},
};
use spine_fixtures::{cluster::Cluster, node::put};
use spine_grant::{Caveats, Contents, Networks, NewGrant, Restrictions, SigningKey, issue, narrow};
use spine_registry::Registry;
use spine_replica::leader::ConfiguredGovernance;

use crate::governance::{ALL, client, govern, governed, now, refusal, registration};

const MINUTE: u64 = 60_000;

/// Starts three nodes that are configured with the key of a root authority, and waits until it is registered.
pub(crate) async fn start(root: &SigningKey) -> Cluster {
    let configured = ConfiguredGovernance { root: Some(root.public().to_bytes()), ..governed(Mode::Writes) };
    let cluster = Cluster::start_with(|settings| settings.governance = configured).await;
    for node in ALL {
        let is_registered = |state: &spine_core::State| !state.governance().authorities().is_empty();
        cluster.until_state(node, is_registered).await;
    }
    cluster
}

fn write(resource: Resource, names: NamePattern) -> Rule {
    Rule { resource, names, access: Access::Write }
}

/// Rights to write the service `photo` and the keys below `app/photo/`, for an hour.
pub(crate) fn photo() -> Restrictions {
    let rules = [
        write(Resource::Service, NamePattern::Exact("photo".into())),
        write(Resource::Key, NamePattern::Prefix("app/photo/".into())),
        write(Resource::Node, NamePattern::ALL),
    ];
    Restrictions {
        rules: Some(RuleSet::new(rules).unwrap()),
        expires: Some(WallTime(now().0 + 60 * MINUTE)),
        ..Restrictions::default()
    }
}

pub(crate) fn grant(key: &SigningKey, issued: WallTime, restrictions: Restrictions) -> String {
    let grant = NewGrant { subject: "deploy".into(), issued, restrictions };
    issue(&grant, key).unwrap().as_str().to_owned()
}

/// Revokes a grant by its last block.
async fn revoke(registry: &dyn Registry, grant: &str) -> spine_core::Index {
    let contents = Contents::read(grant).unwrap();
    let ids = vec![contents.blocks.last().unwrap().id.clone()];
    let expires = Some(contents.expires());
    govern(registry, GovernanceChange::RevokeGrants(GrantRevocation { ids, expires })).await
}

/// Registers an authority below the root that may grant the service `photo` for an hour.
async fn register(registry: &dyn Registry, name: &str) -> SigningKey {
    let key = SigningKey::generate();
    let mut authority = Authority::root(key.public().to_bytes());
    (authority.name, authority.parent) = (name.into(), Some(Authority::ROOT.into()));
    authority.ceiling = photo().rules.unwrap();
    authority.longest_lifetime = Ttl(120 * MINUTE);
    govern(registry, GovernanceChange::SetAuthority(authority)).await;
    key
}

/// Grants that aren't accepted, each with its reason.
async fn refused_grants(registry: &dyn Registry, root: &SigningKey) -> Vec<(&'static str, String, Reason)> {
    let (time, ago) = (now(), WallTime(now().0 - 60 * MINUTE));
    let valid = grant(root, time, photo());
    let expired = Restrictions { expires: Some(WallTime(time.0 - 30 * MINUTE)), ..photo() };
    let future = Restrictions { not_before: Some(WallTime(time.0 + 30 * MINUTE)), ..photo() };
    let wide = Restrictions {
        rules: Some(RuleSet::new([write(Resource::Service, NamePattern::ALL)]).unwrap()),
        ..photo()
    };
    let long = Restrictions { expires: Some(WallTime(time.0 + 180 * MINUTE)), ..photo() };
    let consul = Caveats { dialects: Some([Dialect::Consul].into()), ..Caveats::default() };
    let (team, gone) = (register(registry, "team").await, register(registry, "gone").await);
    govern(registry, GovernanceChange::RevokeAuthority("gone".into())).await;
    let revoked = grant(root, time, photo());
    let below_revoked = narrow(&revoked, &photo()).unwrap().as_str().to_owned();
    revoke(registry, &revoked).await;
    // The last block's secret key is changed, with which the text ends.
    let forged = format!("{}{}", &valid[..valid.len() - 8], "AAAAAAAA");
    vec![
        ("expired", grant(root, ago, expired), Reason::Expired),
        ("not yet valid", grant(root, time, future), Reason::NotYetValid),
        ("revoked", revoked, Reason::Revoked),
        ("narrowed from a revoked one", below_revoked, Reason::Revoked),
        ("forged", forged, Reason::BadSignature),
        ("another root's", grant(&SigningKey::generate(), time, photo()), Reason::UnknownAuthority),
        ("too wide", grant(&team, time, wide), Reason::TooWide),
        ("too long", grant(&team, time, long), Reason::TooLong),
        ("a revoked authority's", grant(&gone, time, photo()), Reason::AuthorityRevoked),
        ("malformed", valid[..valid.len() / 2].to_owned(), Reason::Malformed),
        (
            "for another API",
            grant(root, time, Restrictions { caveats: consul, ..photo() }),
            Reason::WrongDialect,
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_is_refused_with_its_reason_on_each_node() {
    let root = SigningKey::generate();
    let cluster = start(&root).await;
    let registry = cluster.registry(cluster.leader_among(&ALL).await);
    let refused = refused_grants(&*registry, &root).await;
    let valid = grant(&root, now(), photo());
    let only_key = Restrictions {
        rules: Some(RuleSet::new([write(Resource::Key, NamePattern::Prefix("app/".into()))]).unwrap()),
        ..Restrictions::default()
    };
    assert!(narrow(&valid, &only_key).is_err(), "a narrowed grant can't be wider");
    let caveats =
        Caveats { addresses: Some(Networks::new(["10.0.0.0/8".parse().unwrap()])), ..Caveats::default() };
    let in_network = grant(&root, now(), Restrictions { caveats, ..photo() });
    let revision = registry.hub().newest().revision();
    for node in ALL {
        let registry = cluster.registry(node);
        for (name, grant, reason) in &refused {
            let result = registry.propose(&client(Some(grant)), put("app/photo/a", "x")).await;
            assert_eq!(refusal(result).0, *reason, "{name} on {node}");
        }
        for (grant, command, reason) in [
            (&valid, put("app/web/a", "x"), Reason::NoRule),
            (&valid, registration("web"), Reason::NoRule),
            (&valid, Command::HoldRelease, Reason::NoRule),
            (&in_network, at("11.0.0.1"), Reason::WrongAddress),
            (&in_network, at("photo.example"), Reason::WrongAddress),
        ] {
            let result = registry.propose(&client(Some(grant)), command).await;
            assert_eq!(refusal(result).0, reason, "on {node}");
        }
    }
    let state = registry.hub().newest();
    assert_eq!(state.revision(), revision, "nothing was written");
    let mut services = state.catalog().instances().map(|instance| instance.service.name.as_str());
    assert!(!services.any(|name| name == "photo" || name == "web"), "nothing was registered");
    for node in ALL {
        let registry = cluster.registry(node);
        for (grant, command) in [
            (&valid, put(&format!("app/photo/{node}"), "x")),
            (&valid, registration("photo")),
            (&in_network, at("10.0.0.1")),
        ] {
            let applied = registry.propose(&client(Some(grant)), command).await;
            applied.unwrap().result.unwrap();
        }
    }
    cluster.stop().await;
}

/// Registration of the service `photo` at an address.
fn at(address: &str) -> Command {
    let mut command = registration("photo");
    if let Command::Register(register) = &mut command {
        register.service.as_mut().unwrap().address = address.into();
    }
    command
}

/// Writes keys with a grant until it was refused several times. Returns the number of writes.
async fn write_until_refused(registry: Arc<dyn Registry>, grant: Arc<str>, name: String) -> usize {
    let (mut written, mut refused) = (0, 0);
    while refused < 20 {
        let key = format!("app/photo/{name}/{written}");
        match registry.propose(&client(Some(&grant)), put(&key, "x")).await {
            Ok(applied) => {
                applied.result.unwrap();
                written += 1;
            }
            result @ Err(_) => {
                assert_eq!(refusal(result).0, Reason::Revoked);
                refused += 1;
            }
        }
    }
    written
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_takes_effect_after_the_acknowledged_revocation_of_a_grant() {
    let root = SigningKey::generate();
    let cluster = start(&root).await;
    let held = grant(&root, now(), photo());
    // Half of the clients have a narrowed grant.
    let narrowed = narrow(&held, &photo()).unwrap();
    let grants: [Arc<str>; 2] = [held.as_str().into(), narrowed.as_str().into()];
    let writers = ALL.into_iter().flat_map(|node| {
        let (registry, grants) = (cluster.registry(node), &grants);
        (0..8).map(move |writer| {
            let (name, grant) = (format!("{node}-{writer}"), grants[writer % 2].clone());
            tokio::spawn(write_until_refused(registry.clone(), grant, name))
        })
    });
    let writers: Vec<_> = writers.collect();
    let has_written = |state: &spine_core::State, node| {
        let key = format!("app/photo/{node}-7/20");
        GetKey(key.into()).ask(state).value.is_some()
    };
    cluster.until_state(0, |state| ALL.iter().all(|node| has_written(state, node))).await;
    let revoked = revoke(&*cluster.registry(1), &held).await;
    for written in join_all(writers).await {
        assert!(written.unwrap() > 0);
    }
    cluster.until_equal(&ALL).await;
    let query = ListKeys { range: KeyRange::prefix("app/photo/".into()), limit: None };
    let rows = query.ask(&cluster.registry(1).hub().newest()).value.rows;
    let later = rows.iter().filter(|(_, row)| row.modify_index > revoked);
    assert_eq!(later.count(), 0, "writes behind the revocation");
    cluster.stop().await;
}
