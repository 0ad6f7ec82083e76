//! Revocation: no write takes effect after the right to it was taken away.
//!
//! Random plays change the governance tables while authorized requests are on their way. Each request that is
//! applied must be allowed by the tables of that moment, evaluated afresh. And a request that is applied
//! right after its authorization is never stale, so that a leader that authorizes it again makes progress.

use std::sync::Arc;

use bytes::Bytes;
use proptest::{prelude::*, sample::select};
use spine_core::{
    AccessBootstrap, Applied, Command, Delete, Dialect, Entry, GovernanceChange, GovernanceUpdate,
    GrantRevocation, Guard, Index, KeyRange, LeaseGrant, LeaseId, Outcome, Put, Rejection, Renewal,
    RenewalRequest, Renewed, Repeat, Request, State, Time, Ttl, Txn, TxnOp, WallTime,
    access::{
        Access, AccessSettings, AuthMethod, Authority, Authorization, BindingRule, BoundIdentity, GrantBlock,
        GrantClaims, Login, Mode, NamePattern, Need, Needs, Permission, PermissionKind, Policy, PolicyLinks,
        Principal, Reason, Resource, Role, Rule, RuleSet, SecretHash, Token, TokenOrigin, User, UserRole,
        needs, renewal_needs,
    },
};

use crate::script::access::with;

const KEYS: [&str; 3] = ["a", "ab", "b"];
/// Time at which tokens and grants expire.
const EXPIRES: WallTime = WallTime(100);

/// Holder of a credential, or of none.
#[derive(Clone, Copy, Debug)]
enum Holder {
    Nobody,
    Token(u8),
    User,
    Grant(u8),
    /// Holder of a login's secret.
    Login(u8),
    /// Holder of a credential of another system.
    Identity,
}

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a play has few steps")]
enum Step {
    /// Change the governance tables.
    Change(GovernanceChange),
    /// Authorize a request. It is applied later.
    Propose(Holder, Action),
    /// Apply the requests that were authorized.
    Apply,
}

/// Request of a client.
#[derive(Clone, Debug)]
enum Action {
    Command(Command),
    Renewal(Renewal),
}

impl Action {
    /// The creator of a lease needs less for it than others.
    fn needs(&self, state: &State, holder: Holder) -> Vec<Need> {
        let principal = principal(state, holder);
        let author = principal.as_ref().map(|principal| principal.author(Dialect::Native, None));
        match (self, &author) {
            (Self::Command(command), Ok(author)) => {
                Needs::of(author, principal.as_ref().ok(), state).command(command)
            }
            (Self::Renewal(renewal), Ok(author)) => {
                Needs::of(author, principal.as_ref().ok(), state).renewal(renewal)
            }
            (Self::Command(command), Err(_)) => needs(command, state),
            (Self::Renewal(renewal), Err(_)) => renewal_needs(renewal, state),
        }
    }

    fn request(&self, authorization: Authorization) -> Request {
        match self {
            Self::Command(command) => Request { authorization, ..Request::internal(command.clone()) },
            Self::Renewal(renewal) => Request::internal(Command::Renew(vec![RenewalRequest {
                authorization,
                renewal: renewal.clone(),
            }])),
        }
    }
}

fn put(key: &str, lease: Option<LeaseId>) -> Command {
    Command::Put(Put {
        key: key.to_owned().into(),
        value: "value".into(),
        flags: 0,
        lease,
        guard: Guard::Always,
        repeat: Repeat::Write,
    })
}

fn action() -> impl Strategy<Value = Action> {
    let key = || select(&KEYS[..]);
    let delete = |key: &str| Delete { range: KeyRange::prefix(key.to_owned().into()), guard: Guard::Always };
    prop_oneof![
        4 => (key(), prop::option::of(Just(LeaseId(1)))).prop_map(|(key, lease)| Action::Command(put(key, lease))),
        2 => key().prop_map(move |key| Action::Command(Command::Delete(delete(key)))),
        1 => key().prop_map(move |key| Action::Command(Command::Txn(Txn {
            when: Vec::new(),
            then: vec![TxnOp::Delete(delete(key))],
            otherwise: Vec::new(),
        }))),
        1 => Just(Action::Command(Command::LeaseRevoke(LeaseId(1)))),
        1 => Just(Action::Command(Command::LeaseGrant(LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(100) }))),
        2 => Just(Action::Renewal(Renewal::Lease(LeaseId(1)))),
    ]
}

fn rules() -> impl Strategy<Value = RuleSet> {
    let pattern = (select(&KEYS[..]), any::<bool>()).prop_map(|(name, is_prefix)| {
        let name = Bytes::from(name);
        if is_prefix { NamePattern::Prefix(name) } else { NamePattern::Exact(name) }
    });
    let access = select(&[Access::Deny, Access::Read, Access::Write, Access::Write][..]);
    let rule = (pattern, access).prop_map(|(names, access)| Rule { resource: Resource::Key, names, access });
    prop::collection::vec(rule, 0..4).prop_map(|rules| RuleSet::new(rules).expect("few rules"))
}

fn everything() -> RuleSet {
    let rule = Rule { resource: Resource::Key, names: NamePattern::ALL, access: Access::Write };
    RuleSet::new([rule]).expect("one rule")
}

fn authority(name: &str, parent: Option<&str>) -> GovernanceChange {
    GovernanceChange::SetAuthority(with(|authority: &mut Authority| {
        (authority.name, authority.parent) = (name.into(), parent.map(Into::into));
        let mut key = name.as_bytes().to_vec();
        key.resize(32, 0);
        (authority.key, authority.ceiling) = (key.into(), everything());
    }))
}

fn token(number: u8, policies: Vec<Arc<str>>, roles: Vec<Arc<str>>) -> Token {
    with(|token: &mut Token| {
        (token.accessor, token.secret) = (format!("t{number}").into(), SecretHash([number; 32]));
        (token.links.policies, token.roles, token.expires) = (policies, roles, Some(EXPIRES));
    })
}

fn login_secret(number: u8) -> SecretHash {
    SecretHash([100 + number; 32])
}

fn origin(method_since: Index) -> TokenOrigin {
    TokenOrigin { method: "idp".into(), method_since, subject: "ci".into() }
}

/// Login by the newest tables: see [`change_tables`]. The first two share a token.
fn login(number: u8) -> Login {
    let mut token = token(number, vec!["p".into()], Vec::new());
    (token.accessor, token.secret) = (format!("l{}", number / 2).into(), login_secret(number));
    token.origin = Some(origin(Index(0)));
    Login { token, decided_at: Index(u64::MAX) }
}

fn change() -> impl Strategy<Value = GovernanceChange> {
    use GovernanceChange as Change;

    let some = |name: &'static str| {
        let name = Just(Arc::<str>::from(name));
        prop::option::of(name).prop_map(|name| name.into_iter().collect::<Vec<_>>())
    };
    let mode = select(&[Mode::Writes, Mode::Writes, Mode::All, Mode::Open][..]);
    let permission = select(&[PermissionKind::Read, PermissionKind::Write, PermissionKind::ReadWrite][..]);
    prop_oneof![
        1 => (mode, any::<bool>()).prop_map(|(mode, allow)| Change::SetSettings(with(|settings: &mut AccessSettings| {
            (settings.mode, settings.tokens_allow_by_default) = (mode, allow);
        }))),
        4 => rules().prop_map(|rules| Change::SetPolicy(with(|policy: &mut Policy| {
            (policy.id, policy.name, policy.rules) = ("p".into(), "p".into(), rules);
        }))),
        1 => Just(Change::RemovePolicy("p".into())),
        2 => some("p").prop_map(|policies| Change::SetRole(with(|role: &mut Role| {
            (role.id, role.name, role.links.policies) = ("r".into(), "r".into(), policies);
        }))),
        1 => Just(Change::RemoveRole("r".into())),
        3 => (0..2_u8, some("p"), some("r")).prop_map(|(number, policies, roles)| Change::SetToken(token(number, policies, roles))),
        1 => some("p").prop_map(|policies| Change::SetToken(with(|token: &mut Token| {
            (token.accessor, token.links.policies) = (spine_core::access::ANONYMOUS.into(), policies);
        }))),
        1 => (0..2_u8).prop_map(|number| Change::RemoveToken(format!("t{number}").into())),
        2 => some("w").prop_map(|roles| Change::SetUser(with(|user: &mut User| (user.name, user.roles) = ("u".into(), roles)))),
        1 => Just(Change::RemoveUser("u".into())),
        2 => (permission, select(&KEYS[..])).prop_map(|(kind, key)| Change::SetUserRole(with(|role: &mut UserRole| {
            let keys = KeyRange::prefix(key.into());
            (role.name, role.permissions) = ("w".into(), vec![Permission { kind, keys }]);
        }))),
        1 => Just(Change::RemoveUserRole("w".into())),
        1 => Just(Change::RevokeAuthority("ci".into())),
        1 => (0..2_u8).prop_map(|id| Change::RevokeGrants(GrantRevocation { ids: vec![vec![id].into()], expires: Some(EXPIRES) })),
        1 => Just(Change::ForgetExpired(EXPIRES)),
        1 => Just(Change::SetAuthMethod(with(|method: &mut AuthMethod| method.name = "idp".into()))),
        1 => Just(Change::RemoveAuthMethod("idp".into())),
        1 => Just(Change::SetBindingRule(with(|rule: &mut BindingRule| {
            (rule.id, rule.method) = ("b".into(), "idp".into());
        }))),
        1 => Just(Change::RemoveBindingRule("b".into())),
        4 => (0..3_u8).prop_map(|number| Change::LogIn(Box::new(login(number)))),
        1 => (0..3_u8).prop_map(|number| Change::LogOut(login_secret(number))),
        1 => Just(Change::Bootstrap(AccessBootstrap { token: token(1, Vec::new(), Vec::new()), reset: None })),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let holder = prop_oneof![
        1 => Just(Holder::Nobody),
        3 => (0..2_u8).prop_map(Holder::Token),
        1 => Just(Holder::User),
        2 => (0..2_u8).prop_map(Holder::Grant),
        2 => (0..3_u8).prop_map(Holder::Login),
        1 => Just(Holder::Identity),
    ];
    let step = prop_oneof![
        3 => change().prop_map(Step::Change),
        4 => (holder, action()).prop_map(|(holder, action)| Step::Propose(holder, action)),
        1 => Just(Step::Apply),
    ];
    prop::collection::vec(step, 1..60)
}

fn principal(state: &State, holder: Holder) -> Result<Principal, Reason> {
    let governance = state.governance();
    match holder {
        Holder::Nobody => governance.anonymous("dc1"),
        Holder::Token(number) => governance.token(&SecretHash([number; 32]), "dc1"),
        Holder::User => governance.user(&"u".into()),
        Holder::Login(number) => governance.token(&login_secret(number), "dc1"),
        // The binding rules give the policy and the role, as far as they exist.
        Holder::Identity => {
            let method = governance.auth_methods().get(&"idp".into());
            let method = method.ok_or(Reason::UnknownCredential)?;
            governance.binding_rules().get(&"b".into()).ok_or(Reason::UnknownCredential)?;
            let identity = BoundIdentity {
                origin: origin(method.create_index),
                accessor: "l0".into(),
                links: with(|links: &mut PolicyLinks| links.policies = vec!["p".into()]),
                roles: vec!["r".into()],
                not_before: None,
                expires: Some(EXPIRES),
            };
            governance.identity(&identity, "dc1")
        }
        // The second grant was narrowed from the first.
        Holder::Grant(last) => governance.grant(&GrantClaims {
            subject: "deploy".into(),
            authority: "ci".into(),
            issued: WallTime(0),
            blocks: (0..=last)
                .map(|id| GrantBlock {
                    id: vec![id].into(),
                    rules: everything(),
                    not_before: None,
                    expires: Some(EXPIRES),
                })
                .collect(),
        }),
    }
}

/// Authorizes a request as the leader does. `None` if it is refused.
fn authorize(state: &State, holder: Holder, action: &Action) -> Option<Authorization> {
    let (principal, needs) = (principal(state, holder), action.needs(state, holder));
    let authorizer = state.governance().authorizer(Ttl(0));
    let decision = authorizer.decide(principal.as_ref().map_err(|reason| *reason), &needs, WallTime(0));
    decision.allowed.then(|| {
        with(|authorization: &mut Authorization| {
            if let Ok(principal) = &principal {
                authorization.author = principal.author(Dialect::Native, None);
                authorization.ranges = authorizer.ranges(principal, &needs);
            }
            authorization.governance_revision = state.governance().revision();
        })
    })
}

fn apply(state: &mut State, request: Request) -> Applied {
    let entry = Entry { time: Time(0), wall: WallTime(0), requests: vec![request] };
    state.apply(&entry).applied.remove(0)
}

fn is_stale(applied: &Applied) -> bool {
    match &applied.result {
        Err(Rejection::StaleAuthorization(_)) => true,
        Ok(Outcome::Renewed(renewed)) => matches!(renewed[..], [Renewed::StaleAuthorization(_)]),
        _ => false,
    }
}

fn change_tables(state: &mut State, mut change: GovernanceChange) {
    if let GovernanceChange::LogIn(login) = &mut change
        && let Some(method) = state.governance().auth_methods().get(&"idp".into())
    {
        login.token.origin = Some(origin(method.create_index));
    }
    let update = GovernanceUpdate::always(change);
    // Some changes are refused, because a row to which they refer doesn't exist.
    let _ = apply(state, Request::internal(Command::Governance(Box::new(update))));
}

#[test]
fn the_creator_of_an_unused_lease_renews_it_without_a_right_to_keys() {
    let mut state = State::new().with_newest_rules();
    let settings = with(|settings: &mut AccessSettings| settings.mode = Mode::Writes);
    change_tables(&mut state, GovernanceChange::SetSettings(settings));
    for number in 0..2 {
        change_tables(&mut state, GovernanceChange::SetToken(token(number, Vec::new(), Vec::new())));
    }
    let grant = Action::Command(Command::LeaseGrant(LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(100) }));
    let request = grant.request(authorize(&state, Holder::Token(0), &grant).unwrap());
    apply(&mut state, request).result.unwrap();
    let renewal = Action::Renewal(Renewal::Lease(LeaseId(1)));
    let may_renew = |number| authorize(&state, Holder::Token(number), &renewal).is_some();
    assert_eq!([0, 1].map(may_renew), [true, false]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_write_takes_effect_without_a_right(steps in steps()) {
        let mut state = State::new().with_newest_rules();
        change_tables(&mut state, authority("root", None));
        change_tables(&mut state, authority("ci", Some("root")));
        let mut proposed = Vec::new();
        for step in steps {
            match step {
                Step::Change(change) => change_tables(&mut state, change),
                Step::Propose(holder, action) => {
                    if let Some(authorization) = authorize(&state, holder, &action) {
                        let request = action.request(authorization);
                        let at_once = apply(&mut state.clone(), request.clone());
                        prop_assert!(!is_stale(&at_once), "{:?} {:?}", request, at_once);
                        proposed.push((holder, action, request));
                    }
                }
                Step::Apply => for (holder, action, request) in proposed.drain(..) {
                    // A client without a credential may complete a request for which no right is needed any
                    // more.
                    let needs_nothing = matches!(holder, Holder::Nobody) && action.needs(&state, holder).is_empty();
                    let is_allowed = needs_nothing || authorize(&state, holder, &action).is_some();
                    let applied = apply(&mut state, request.clone());
                    prop_assert!(is_allowed || is_stale(&applied), "{:?} {:?}", request, applied);
                }
            }
        }
    }
}

#[test]
fn a_floor_in_the_future_ends_with_the_upgrade_except_for_earlier_grants() {
    let apply = |state: &mut State, wall, command| {
        let entry = Entry { time: Time(0), wall: WallTime(wall), requests: vec![Request::internal(command)] };
        assert!(state.apply(&entry).applied[0].result.is_ok());
    };
    let change = |change| Command::Governance(Box::new(GovernanceUpdate::always(change)));
    let accepts = |state: &State, issued, expires| {
        let expires = Some(WallTime(expires));
        let block = GrantBlock { id: vec![1].into(), rules: everything(), not_before: None, expires };
        let (subject, authority) = ("deploy".into(), "root".into());
        let claims = GrantClaims { subject, authority, issued: WallTime(issued), blocks: vec![block] };
        let (governance, now) = (state.governance(), WallTime(60));
        governance.grant(&claims).and_then(|it| governance.authorizer(Ttl(0)).check_time(&it, now)).is_ok()
    };
    let mut state = State::new();
    apply(&mut state, 0, Command::RulesRaise(10));
    apply(&mut state, 0, change(GovernanceChange::SetAuthority(Authority::root([7; 32]))));
    apply(&mut state, 0, change(GovernanceChange::ForgetExpired(WallTime(400))));
    assert!(!accepts(&state, 55, 100), "a wrong clock has done its harm");

    let restored = state.clone().migrated(WallTime(50));
    apply(&mut state, 50, Command::RulesRaise(11));
    for state in [state, restored] {
        assert!(accepts(&state, 55, 100));
        assert!(!accepts(&state, 45, 100), "its revocation may have been dropped");
        assert!(accepts(&state, 45, 401));
    }
}
