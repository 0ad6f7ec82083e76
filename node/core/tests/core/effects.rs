//! Rights follow effects: whatever a command changes, its author may write.
//!
//! Principals with random rights send random commands, each authorized as the leader does it. The rows that a
//! command has changed are found by comparing the tables, and checked by [`permitted`], which doesn't know
//! the needs of commands. The same is done for what the command changes later, when deadlines pass.
//!
//! A failure prints its steps in the language of the scripts. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` give
//! other plays.

mod commands;
mod permitted;
mod rows;
pub(crate) mod seeded;
mod teams;

use std::collections::{BTreeMap, BTreeSet};

use proptest::{prelude::*, sample::subsequence, test_runner::RngSeed};
use spine_core::{
    Applied, Command, Dialect, Entry, LeaseId, Outcome, Query, RULES_KNOWN, Renewal, RenewalRequest, Request,
    Scope, ServiceHealth, ServiceName, SessionId, State, Ttl, WallTime,
    access::{Access, Authorization, Need, Needs, Principal, RequestAuthor, Resource},
    limits::MASS_FAILURE_MIN,
};

use self::{
    commands::{Author, Step},
    permitted::Effect,
    rows::Rows,
};
use crate::script::requests_of;

/// Rights that each token has. Tokens 0 and 1 are tenants, and the last one is an administrator.
const OWN_RIGHTS: [&[&str]; 4] = [
    &["write key a/*", "write service a", "write service a-sidecar-proxy", "write node n2"],
    &["write key b/*", "write service b", "write session n1", "write session s1"],
    &[],
    &[
        "write key *",
        "write service *",
        "write node *",
        "write session *",
        "write operator",
        "write governance",
        "write mesh",
    ],
];

/// Rights that a token may get in addition.
const OTHER_RIGHTS: [&str; 14] = [
    "write key shared",
    "read key b*",
    "write key b/1",
    "write service B",
    "read service *",
    "read node *",
    "write node n1",
    "write node s2",
    "write session n1",
    "write secret a",
    "write event a",
    "write query a",
    "write intention a",
    "write operator",
];

/// Rows with which a play may begin, so that few steps lead to a conflict. Each has the token that writes it.
const FIRST_ROWS: [(usize, &str); 11] = [
    (0, "register s2 service=a id=a 'service:a@a:ttl:60s,status=passing'"),
    (3, "registration n1 node-id=h node-address=h1 'lease:ttl:60s,status=passing' host-lease=yes"),
    (1, "register s1 service=b id=b 'service:b:1@b:ttl:60s,status=passing'"),
    (1, "register n1 service=b id=b 'service:b@b:ttl:10s,status=passing'"),
    (0, "register s1 service=a id='b:1'"),
    (0, "register n1 service=a id=a 'c@a:ttl:60s,status=passing'"),
    (1, "lease_grant 1 60s"),
    (1, "put b/1 value=1 lease=1"),
    (1, "lease_open 2 node=n1 end=delete"),
    (1, "open_session"),
    (1, "put b/2 value=1 session=0 seq=1"),
];

/// Time after which the short deadlines of the commands have passed. It is within the window of a mass
/// failure.
const LATER: Ttl = Ttl::seconds(20);

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_changed_row_is_one_that_the_author_may_write(
        mode in "writes|all",
        rights in prop::array::uniform3(subsequence(&OTHER_RIGHTS[..], 0..4)),
        first in subsequence(&FIRST_ROWS[..], 4..=FIRST_ROWS.len()),
        steps in prop::collection::vec(commands::step(), 1..60),
    ) {
        let mut play = Play::begin(&mode, &rights);
        let first = first.into_iter().map(|(token, line)| Step::of(token, line));
        for step in first.chain(steps) {
            play.run(&step);
        }
    }
}

/// State, and who has created what in it, as the test has seen it.
struct Play {
    state: State,
    principals: Vec<Principal>,
    lease_creators: BTreeMap<LeaseId, usize>,
    /// Request sessions with their tokens, the oldest first. `None` stands for a server.
    sessions: Vec<(SessionId, Option<usize>)>,
}

impl Play {
    fn begin(mode: &str, other_rights: &[Vec<&str>]) -> Self {
        let mut state = State::new();
        for line in &Self::first_lines(RULES_KNOWN, mode, other_rights) {
            apply(&mut state, Ttl(0), parse(line)).result.expect(line);
        }
        Self::of(state)
    }

    /// Commands that create the servers and the tokens.
    fn first_lines(level: u32, mode: &str, other_rights: &[Vec<&str>]) -> Vec<String> {
        let mut lines = vec![
            format!("rules_raise {level}"),
            "member_up s1 id=1".into(),
            "member_up s2 id=2".into(),
            "register n1 node-address=10.0.0.9".into(),
            "secret data_key k1 sealed=x".into(),
            format!("governance settings mode={mode}"),
        ];
        for (token, own) in OWN_RIGHTS.iter().enumerate() {
            let rights = own.iter().chain(other_rights.get(token).into_iter().flatten());
            let rules: Vec<_> = rights.map(|right| format!("{right:?}")).collect();
            lines.push(format!("governance policy p{token} {}", rules.join(" ")));
            lines.push(format!("governance token t{token} policies=p{token}"));
        }
        lines
    }

    /// Play from this state on. Clients whose token it lacks are anonymous.
    fn of(state: State) -> Self {
        let governance = state.governance();
        let principal = |token| {
            let principal = match governance.tokens().get(&format!("t{token}").into()) {
                Some(row) => governance.token_principal(&row.content, "dc1"),
                None => governance.anonymous("dc1"),
            };
            principal.expect("it has few rules")
        };
        let principals = (0..OWN_RIGHTS.len()).map(principal).collect();
        Self { principals, state, lease_creators: BTreeMap::new(), sessions: Vec::new() }
    }

    fn request(&self, step: &Step) -> Request {
        let mut request = parse(&step.line);
        if let Some(id) = &mut request.id {
            // In a step, a session is named by its position.
            let position = usize::try_from(id.session.0).expect("a small number");
            let known = self.sessions.iter().rev().nth(position);
            id.session = known.map_or(id.session, |(session, _)| *session);
        }
        request
    }

    fn run(&mut self, step: &Step) {
        let request = self.request(step);
        match step.author {
            Author::Cluster { after } => {
                let applied = apply(&mut self.state, after, request);
                self.note_creation(None, &applied);
            }
            Author::Token(token) => {
                if let Some(request) = self.authorize(token, request) {
                    self.check_changes(token, request, &step.line);
                }
            }
        }
        self.check_that_creators_can_renew();
    }

    /// Does what the server that receives a request and the leader do. `None` if they refuse it.
    fn authorize(&self, token: usize, mut request: Request) -> Option<Request> {
        let state = &self.state;
        request.command.check_sent().ok()?;
        if let Some(renewal) = state.as_renewal(&request.command) {
            return self.authorize_renewal(token, renewal);
        }
        if let Command::Renew(mut renewals) = request.command {
            return self.authorize_renewal(token, renewals.remove(0).renewal);
        }
        if let Some(id) = request.id {
            state.check_clients_session(id.session).ok()?;
        }
        let needs = |author: &_| {
            Needs::of(author, Some(&self.principals[token]), state)
                .numbered(request.id)
                .command(&request.command)
        };
        request.authorization = self.authorization(token, needs)?;
        Some(request)
    }

    fn authorize_renewal(&self, token: usize, renewal: Renewal) -> Option<Request> {
        let authorization = self.authorization(token, |author| {
            Needs::of(author, Some(&self.principals[token]), &self.state).renewal(&renewal)
        })?;
        Some(Request::internal(Command::Renew(vec![RenewalRequest { authorization, renewal }])))
    }

    fn authorization(
        &self,
        token: usize,
        needs: impl FnOnce(&RequestAuthor) -> Vec<Need>,
    ) -> Option<Authorization> {
        let (governance, principal) = (self.state.governance(), &self.principals[token]);
        let (authorizer, author) = (governance.authorizer(Ttl(0)), principal.author(Dialect::Native, None));
        let needs = needs(&author);
        let is_allowed = authorizer.decide(Ok(principal), &needs, WallTime(0)).allowed;
        is_allowed.then(|| Authorization {
            author,
            ranges: authorizer.ranges(principal, &needs),
            governance_revision: governance.revision(),
        })
    }

    /// Applies a token's request, and checks what it has changed.
    fn check_changes(&mut self, token: usize, request: Request, line: &str) {
        let (before, id) = (self.state.clone(), request.id);
        let applied = apply(&mut self.state, Ttl(0), request);
        let code = applied.result.as_ref().err().map(|rejection| rejection.row().code);
        assert_ne!(code, Some("stale_authorization"), "{line}");
        if applied.index <= before.index() {
            let session = id.expect("only a numbered request has an earlier outcome").session;
            assert!(self.sessions.contains(&(session, Some(token))), "{line}: another's outcome");
        }
        self.note_creation(Some(token), &applied);
        let effect = |old, new| Effect {
            author: &self.principals[token],
            own_leases: self
                .lease_creators
                .iter()
                .filter(|(_, by)| **by == token)
                .map(|(id, _)| *id)
                .collect(),
            own_sessions: self
                .sessions
                .iter()
                .filter(|(_, by)| *by == Some(token))
                .map(|(id, _)| *id)
                .collect(),
            before: &before,
            old,
            new,
        };
        let now = effect(&before, &self.state);
        assert_eq!(now.check_values(), Ok(()), "token {token}: {line}");
        let changed = Rows::of(&before).changed(&Rows::of(&self.state));
        for row in &changed {
            assert_eq!(now.check(row), Ok(()), "token {token}: {line}");
        }
        assert_eq!(misdirected_calls(&now), None, "token {token}: {line}");
        if changed.iter().all(|row| permitted::is_bookkeeping(row.table)) {
            return;
        }
        let (without, with) = (later(&before), later(&self.state));
        let then = effect(&without, &with);
        for row in Rows::of(&without).added_or_removed(&Rows::of(&with)) {
            assert_eq!(then.check(&row), Ok(()), "later, token {token}: {line}");
        }
        assert_eq!(wrongly_held(&then), None, "later, token {token}: {line}");
    }

    fn note_creation(&mut self, token: Option<usize>, applied: &Applied) {
        if applied.index < self.state.index() {
            return;
        }
        match (&applied.result, token) {
            (Ok(Outcome::SessionOpened(id)), _) => self.sessions.push((*id, token)),
            (Ok(Outcome::LeaseGranted { id, .. }), Some(token)) => {
                self.lease_creators.insert(*id, token);
            }
            _ => {}
        }
    }

    /// Rights don't change during a play, so nothing may take a lease from its creator.
    fn check_that_creators_can_renew(&mut self) {
        let leases = self.state.leases();
        self.lease_creators.retain(|id, _| leases.get(*id).is_some());
        for (id, token) in &self.lease_creators {
            let renewal = self.authorize_renewal(*token, Renewal::Lease(*id));
            assert!(renewal.is_some(), "token {token} can't renew its lease {id}");
        }
    }
}

/// Row of somebody else that a call by its id reached on a server before, and doesn't reach any more.
fn misdirected_calls(effect: &Effect<'_>) -> Option<String> {
    let Effect { old, new, .. } = effect;
    let is_foreign = |row: &&std::sync::Arc<spine_core::Instance>| {
        !effect.may(Access::Write, Resource::Service, row.service.name.as_str())
            && new.catalog().instance(&row.key()).is_some()
    };
    if old.members().count() != new.members().count() {
        return None;
    }
    for row in old.catalog().instances().filter(is_foreign) {
        for server in old.members().map(|member| &member.name) {
            let instance = |state: &State| state.locate_instance(server, &row.service.id, Scope::Servers);
            if instance(old) == Ok(Some(row.key())) && instance(new) != instance(old) {
                return Some(format!("{:?} through {server}", row.key()));
            }
            for key in old.health().of(&row.node, Some(&row.service.id)).map(|check| check.key()) {
                let check = |state: &State| state.locate_check(server, &key.id, Scope::Servers);
                if check(old) == Ok(Some(key.clone())) && check(new) != check(old) {
                    return Some(format!("{key:?} through {server}"));
                }
            }
        }
    }
    None
}

/// Service of somebody else that is held because of the command, although only one service has many
/// instances.
fn wrongly_held(effect: &Effect<'_>) -> Option<ServiceName> {
    let instances = effect.new.catalog().instances();
    let others = instances.filter(|row| !row.service.name.as_str().starts_with('a'));
    let others: Vec<_> = others.map(|row| row.service.name.clone()).collect();
    if 2 * others.len() >= MASS_FAILURE_MIN {
        return None;
    }
    let is_held = |state: &State, service: &ServiceName| {
        let endpoints = ServiceHealth(service.clone()).ask(state).value;
        endpoints.iter().any(|endpoint| endpoint.held)
    };
    let others: BTreeSet<_> = others.into_iter().collect();
    others.into_iter().find(|service| is_held(effect.new, service) && !is_held(effect.old, service))
}

/// State after the short deadlines have passed.
fn later(state: &State) -> State {
    let mut state = state.clone();
    let end = state.time().after(LATER);
    while let Some(due) = state.next_deadline().filter(|due| *due <= end) {
        let after = due.since(state.time());
        apply(&mut state, after, Request::internal(Command::Pulse));
    }
    state
}

fn parse(line: &str) -> Request {
    requests_of(line).unwrap_or_else(|error| panic!("{line}: {error}")).remove(0)
}

fn apply(state: &mut State, after: Ttl, request: Request) -> Applied {
    let entry = Entry { time: state.time().after(after), wall: WallTime(0), requests: vec![request] };
    let applied = state.apply(&entry).applied.remove(0);
    state.check_references().expect("a snapshot file of this state can be restored");
    applied
}
