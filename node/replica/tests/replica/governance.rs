//! Governance of writes on three nodes: a credential allows what its rules say, until the moment of its
//! revocation.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::SystemTime,
};

use async_trait::async_trait;
use futures::future::join_all;
use spine_core::{
    Applied, Command, Dialect, ExistingChecks, GetKey, GovernanceChange, GovernanceUpdate, Index, InstanceId,
    KeyRange, ListKeys, NodeName, Query, Register, Rejection, Service, ServiceName, State, Ttl, WallTime,
    Weights,
    access::{
        Access, AccessSettings, AuthMethod, BindingRule, BoundIdentity, CredentialId, Governance, Mode,
        NamePattern, Policy, Principal, Reason, Resource, Rule, RuleSet, Token,
    },
};
use spine_fixtures::{cluster::Cluster, node::put};
use spine_registry::{
    AdminCommand, Context, Error, Registry,
    access::{ExternalIdentities, IdentityError, hash_secret},
    registry::Credential,
};
use spine_replica::leader::{ConfiguredGovernance, ManagementToken};
use tokio::sync::Notify;

pub(crate) const ALL: [usize; 3] = [0, 1, 2];
pub(crate) const ROOT: &str = "root-of-the-tests";

/// Present time by the clock of this machine, which the nodes use.
pub(crate) fn now() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    WallTime(Ttl::from(since_epoch).0)
}

/// Context of a client with a token, or without one.
pub(crate) fn client(secret: Option<&str>) -> Context {
    Context {
        credential: secret.map(|secret| Credential::Secret(secret.into())),
        ..Context::new(Dialect::Native)
    }
}

pub(crate) fn governed(mode: Mode) -> ConfiguredGovernance {
    ConfiguredGovernance {
        mode,
        management: Some(ManagementToken { secret: hash_secret(ROOT), accessor: 1 }),
        ..ConfiguredGovernance::default()
    }
}

pub(crate) fn update(change: GovernanceChange) -> Command {
    Command::Governance(Box::new(GovernanceUpdate::always(change)))
}

/// Starts three nodes that ask for credentials, and waits until each has the mode and the first management
/// token.
pub(crate) async fn governed_cluster(mode: Mode) -> Cluster {
    let cluster = Cluster::start_with(|settings| settings.governance = governed(mode)).await;
    for node in ALL {
        let is_governed = |state: &State| state.governance().bootstrapped().is_some();
        cluster.until_state(node, is_governed).await;
    }
    cluster
}

/// Changes the governance tables as the holder of the management token.
pub(crate) async fn govern(registry: &dyn Registry, change: GovernanceChange) -> Index {
    let Applied { index, result } = registry.propose(&client(Some(ROOT)), update(change)).await.unwrap();
    result.unwrap();
    index
}

/// Creates a token that may write the service `photo` and the keys below `app/photo/`.
pub(crate) async fn create_token(registry: &dyn Registry, name: &str, expires: Option<WallTime>) {
    let write = |resource, names| Rule { resource, names, access: Access::Write };
    let mut policy = Policy::default();
    (policy.id, policy.name) = ("photo".into(), "photo".into());
    policy.rules = RuleSet::new([
        write(Resource::Service, NamePattern::Exact("photo".into())),
        write(Resource::Key, NamePattern::Prefix("app/photo/".into())),
    ])
    .unwrap();
    govern(registry, GovernanceChange::SetPolicy(policy)).await;
    let mut token = Token::default();
    (token.accessor, token.secret) = (format!("accessor-{name}").into(), hash_secret(name));
    token.links.policies = vec!["photo".into()];
    token.expires = expires;
    govern(registry, GovernanceChange::SetToken(token)).await;
}

pub(crate) fn registration(service: &str) -> Command {
    let service = Service {
        id: InstanceId::parse(service).unwrap(),
        name: ServiceName::parse(service).unwrap(),
        kind: "".into(),
        tags: Vec::new(),
        address: "".into(),
        tagged_addresses: BTreeMap::new(),
        port: 80,
        socket_path: "".into(),
        meta: BTreeMap::new(),
        weights: Weights::default(),
        enable_tag_override: false,
    };
    Command::Register(Box::new(Register {
        node: NodeName::parse("n0").unwrap(),
        node_update: None,
        service: Some(service),
        checks: Vec::new(),
        existing: ExistingChecks::Keep,
        heartbeat: None,
    }))
}

/// Reason and need of a refusal.
pub(crate) fn refusal(result: Result<Applied, Error>) -> (Reason, String) {
    match result {
        Err(Error::Refused(Rejection::Forbidden(refusal))) => {
            let need = refusal.need.as_ref().map(ToString::to_string);
            (refusal.reason, need.unwrap_or_default())
        }
        other => panic!("{other:?} is no refusal"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_beyond_the_rights_is_refused_with_its_reason_on_each_node() {
    let cluster = governed_cluster(Mode::Writes).await;
    let leader = cluster.leader_among(&ALL).await;
    let registry = cluster.registry(leader);
    create_token(&*registry, "team", None).await;
    create_token(&*registry, "expired", Some(WallTime(now().0 - 3_600_000))).await;
    create_token(&*registry, "deleted", None).await;
    govern(&*registry, GovernanceChange::RemoveToken("accessor-deleted".into())).await;
    let revision = registry.hub().newest().revision();
    for node in ALL {
        let registry = cluster.registry(node);
        let cases = [
            (None, put("app/photo/a", "x"), Reason::NoCredential, "write key \"app/photo/a\""),
            (Some("deleted"), put("app/photo/a", "x"), Reason::UnknownCredential, ""),
            (Some("forged"), put("app/photo/a", "x"), Reason::UnknownCredential, ""),
            (Some("expired"), put("app/photo/a", "x"), Reason::Expired, ""),
            (Some("team"), put("app/phot", "x"), Reason::NoRule, "write key \"app/phot\""),
            (Some("team"), registration("web"), Reason::NoRule, "write service \"web\""),
            (Some("team"), Command::HoldRelease, Reason::NoRule, "write operator"),
        ];
        for (secret, command, reason, need) in cases {
            let refused = refusal(registry.propose(&client(secret), command).await);
            assert_eq!(refused, (reason, need.to_owned()), "{secret:?} on {node}, {leader} leads");
        }
        let checkpoint = registry.admin(&client(Some("team")), AdminCommand::Checkpoint).await;
        assert!(matches!(checkpoint, Err(Error::Refused(Rejection::Forbidden(_)))), "{checkpoint:?}");
    }
    assert_eq!(registry.hub().newest().revision(), revision, "nothing was written");
    for node in ALL {
        let registry = cluster.registry(node);
        let team = client(Some("team"));
        let allowed = registry.propose(&team, put(&format!("app/photo/{node}"), "x"));
        allowed.await.unwrap().result.unwrap();
        let allowed = registry.propose(&team, registration("photo"));
        allowed.await.unwrap().result.unwrap();
    }
    cluster.stop().await;
}

/// Writes keys with a token until it was refused several times. Returns the number of writes.
async fn write_until_refused(registry: Arc<dyn Registry>, name: String) -> usize {
    let (mut written, mut refused) = (0, 0);
    while refused < 20 {
        let key = format!("app/photo/{name}/{written}");
        match registry.propose(&client(Some("team")), put(&key, "x")).await {
            Ok(applied) => {
                applied.result.unwrap();
                written += 1;
            }
            result @ Err(_) => {
                assert_eq!(refusal(result).0, Reason::UnknownCredential);
                refused += 1;
            }
        }
    }
    written
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_takes_effect_after_the_acknowledged_revocation() {
    let cluster = governed_cluster(Mode::Writes).await;
    cluster.leader_among(&ALL).await;
    create_token(&*cluster.registry(0), "team", None).await;
    let writers = ALL.into_iter().flat_map(|node| {
        let registry = cluster.registry(node);
        (0..8).map(move |writer| {
            let name = format!("{node}-{writer}");
            tokio::spawn(write_until_refused(registry.clone(), name))
        })
    });
    let writers: Vec<_> = writers.collect();
    cluster
        .until_state(0, |state| {
            ALL.iter().all(|node| {
                let key = format!("app/photo/{node}-7/20");
                GetKey(key.into()).ask(state).value.is_some()
            })
        })
        .await;
    let remove = GovernanceChange::RemoveToken("accessor-team".into());
    let revoked = govern(&*cluster.registry(1), remove).await;
    let keys = KeyRange::prefix("app/photo/".into());
    let count = |index: Index| {
        let state = cluster.registry(1).hub().newest();
        let query = ListKeys { range: keys.clone(), limit: None };
        let rows = query.ask(&state).value.rows;
        rows.iter().filter(|(_, row)| row.modify_index > index).count()
    };
    for written in join_all(writers).await {
        assert!(written.unwrap() > 0);
    }
    assert_eq!(count(revoked), 0, "writes behind the revocation");
    cluster.until_equal(&ALL).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_stricter_flag_enforces_it_for_its_own_clients() {
    let mut cluster = Cluster::start().await;
    cluster.leader_among(&ALL).await;
    cluster.stop_one(2).await;
    cluster.settings_mut(2).governance = governed(Mode::Writes);
    cluster.revive(2).await;
    cluster.until_ready(2).await;
    let anybody = client(None);
    let refused = cluster.registry(2).propose(&anybody, put("a", "x")).await;
    assert_eq!(refusal(refused).0, Reason::NoCredential);
    let elsewhere = cluster.registry(0).propose(&anybody, put("a", "x")).await;
    elsewhere.unwrap().result.unwrap();
    let mut settings = AccessSettings::default();
    settings.mode = Mode::Writes;
    let switched = cluster.registry(2);
    let switched = switched.propose(&anybody, update(GovernanceChange::SetSettings(settings))).await;
    switched.unwrap().result.unwrap();
    for node in ALL {
        let refused = refusal(cluster.registry(node).propose(&anybody, put("a", "y")).await);
        assert_eq!(refused.0, Reason::NoCredential);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_below_a_servers_flag_is_refused() {
    let cluster = governed_cluster(Mode::Writes).await;
    let (registry, root) = (cluster.registry(0), client(Some(ROOT)));
    let mut settings = AccessSettings::default();
    (settings.mode, settings.dry_run) = (Mode::All, true);
    match registry.propose(&root, update(GovernanceChange::SetSettings(settings))).await {
        Err(Error::Unsafe(text)) => assert!(text.contains("--governance writes"), "{text}"),
        other => panic!("{other:?}"),
    }
    registry.propose(&root, put("a", "x")).await.unwrap().result.unwrap();
    assert_eq!(refusal(registry.propose(&client(None), put("a", "y")).await).0, Reason::NoCredential);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_server_proposes_a_dry_run_while_a_mode_is_enforced() {
    // Like the servers of `spine init`, these are given no mode.
    let cluster = governed_cluster(Mode::Open).await;
    let set_mode = |mode, dry_run| {
        let mut settings = AccessSettings::default();
        (settings.mode, settings.dry_run) = (mode, dry_run);
        GovernanceChange::SetSettings(settings)
    };
    govern(&*cluster.registry(0), set_mode(Mode::Writes, false)).await;
    for node in ALL {
        let registry = cluster.registry(node);
        // An error instead of an applied rejection: no entry was made, so the feature level doesn't matter.
        match registry.propose(&client(Some(ROOT)), update(set_mode(Mode::All, true))).await {
            Err(Error::Refused(Rejection::Invalid(text))) => assert!(text.contains("mode open"), "{text}"),
            other => panic!("{other:?}"),
        }
        assert_eq!(refusal(registry.propose(&client(None), put("a", "x")).await).0, Reason::NoCredential);
    }
    cluster.stop().await;
}

/// Credential that [`Issuer`] knows.
const JWT: &str = "ey.jwt.x";

/// Verifier of one JWT. Without keys it refuses the JWT for `reason`. It gets them only after that, so that
/// the first attempt always fails.
struct Issuer {
    has_keys: AtomicBool,
    reason: Reason,
    refused: Notify,
}

impl Issuer {
    fn new(has_keys: bool, reason: Reason) -> Arc<Self> {
        Arc::new(Self { has_keys: has_keys.into(), reason, refused: Notify::new() })
    }
}

#[async_trait]
impl ExternalIdentities for Issuer {
    async fn prepare(&self, governance: &Governance, credential: &str) {
        if self.needs_keys(governance, credential) {
            self.refused.notified().await;
            self.has_keys.store(true, Ordering::Release);
        }
    }

    fn needs_keys(&self, _: &Governance, credential: &str) -> bool {
        credential == JWT && !self.has_keys.load(Ordering::Acquire)
    }

    fn identify(&self, governance: &Governance, credential: &str) -> Result<Arc<Principal>, Reason> {
        if self.needs_keys(governance, credential) {
            self.refused.notify_one();
            return Err(self.reason);
        }
        let keys = Rule {
            resource: Resource::Key,
            names: NamePattern::Prefix("app/".into()),
            access: Access::Write,
        };
        Ok(Arc::new(Principal {
            id: "job".into(),
            credentials: vec![CredentialId::Grant("job".into())],
            authority: None,
            rules: RuleSet::new([keys]).unwrap().into(),
            not_before: None,
            expires: None,
        }))
    }

    async fn log_in(&self, _: &Governance, _: &str, _: &str) -> Result<BoundIdentity, IdentityError> {
        Err(IdentityError::Unsupported("no logins".into()))
    }

    fn new_secret(&self) -> String {
        String::new()
    }

    fn now(&self) -> WallTime {
        now()
    }

    fn check_method(&self, _: &AuthMethod) -> Result<(), IdentityError> {
        Ok(())
    }

    fn check_rule(&self, _: &AuthMethod, _: &BindingRule) -> Result<(), IdentityError> {
        Ok(())
    }
}

/// A leader without the keys, or with those from before the issuer's new one, fetches them while the client
/// waits.
#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_write_waits_until_the_leader_can_judge_its_jwt() {
    for reason in [Reason::KeysUnavailable, Reason::UnacceptableJwt] {
        let cluster = governed_cluster(Mode::Writes).await;
        let leader = cluster.leader_among(&ALL).await;
        for node in ALL {
            let issuer = Issuer::new(node != leader, reason);
            cluster.registry(node).access().accept_identities(issuer);
        }
        let follower = cluster.registry((leader + 1) % 3);
        let job = client(Some(JWT));
        let applied = follower.propose(&job, put("app/a", "x")).await;
        applied.unwrap().result.unwrap();
        let refused = refusal(follower.propose(&job, put("other", "x")).await);
        assert_eq!(refused.0, Reason::NoRule);
        cluster.stop().await;
    }
}

/// In the mode `writes`, reads of secrets need a credential, and most others don't.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_fetches_keys_and_is_answered_while_the_issuer_is_silent() {
    let cluster = governed_cluster(Mode::Writes).await;
    let registry = cluster.registry(cluster.leader_among(&ALL).await);
    let issuer = Issuer::new(false, Reason::KeysUnavailable);
    registry.access().accept_identities(issuer.clone());
    let job = || Context { consistency: spine_registry::Consistency::Stale, ..client(Some(JWT)) };
    registry.view(&job()).await.unwrap();
    assert!(!issuer.has_keys.load(Ordering::Acquire));

    // One answer for the fetch in the background, and one for that of the next read.
    issuer.refused.notify_one();
    issuer.refused.notify_one();
    registry.view(&job()).await.unwrap();
    assert!(issuer.has_keys.load(Ordering::Acquire));
    cluster.stop().await;
}
