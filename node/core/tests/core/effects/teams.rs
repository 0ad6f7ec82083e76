//! Teams in random plays: no member gives a right beyond its team's, changes another team's rows or reads their records,
//! and each team's use is that of a recount.

use proptest::{prelude::*, test_runner::RngSeed};
use spine_core::{
    AuditRecords, Index, KeyRange, Query, RULES_KNOWN, ServiceName, State, Ttl, UsePart,
    access::{Access, Amount, Mode, Principal, Reader, Resource, Team, Token},
    audit::ItemKind,
    limits,
    snapshot::{self, Header, Restore},
};

use super::{
    Play, apply,
    commands::{self, Author, Step},
    parse,
};

/// Tokens by their numbers in steps: a member of each team, a token of the first one, and an administrator.
const TOKENS: [&str; 4] = ["t-ann", "t-bob", "w", "admin"];
const TEAM_OF: [&str; 3] = ["a", "b", "a"];

const FIRST_LINES: [&str; 15] = [
    "member_up s1 id=1",
    "member_up s2 id=2",
    "register n1 node-address=10.0.0.9",
    "secret data_key k1 sealed=x",
    "governance settings mode=all",
    "put 'b/old' value=1",
    "register n1 service=b id=b 'service:b@b:ttl:60s,status=passing'",
    "governance team a services=a quota=65536",
    "governance team b services=b quota=65536",
    "identity invite x operator policies=a",
    "identity enroll x operator ann",
    "identity invite y operator policies=b",
    "identity enroll y operator bob",
    "governance token w team=a",
    "governance token admin policies=00000000-0000-0000-0000-000000000001",
];

fn step() -> impl Strategy<Value = Step> {
    let of_member = concat!(
        "governance (token (w|x|y|t-ann|t-bob|admin)( team=(a|b))?( roles=(a|b)| policies=(a|b))?",
        "( \"write (key \\*|key b/\\*|key a/1|governance|service \\*)\"){0,2}",
        "|remove (token (x|y|t-bob|admin)|team b|role b|policy b)|policy a \"write key \\*\"|team (a|b) services=c)",
        "|put '(a|b)/[1-3]' bytes=30000|secret put '(a|b)/s' [12] value=x|delete prefix='(a|b)/'",
    );
    let of_administrator =
        "governance team (a services=(a|c)( prefixes=shared)?|b services=(b|c)) quota=(65536|200000)";
    prop_oneof![
        6 => commands::step(),
        4 => (0..3_usize, of_member).prop_map(|(token, line)| Step::of(token, &line)),
        1 => of_administrator.prop_map(|line| Step::of(3, &line)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn members_stay_within_their_teams(steps in prop::collection::vec(step(), 1..60)) {
        let mut state = State::new();
        for line in [&*format!("rules_raise {RULES_KNOWN}")].into_iter().chain(FIRST_LINES) {
            apply(&mut state, Ttl(0), parse(line)).result.expect(line);
        }
        let mut play = Play::of(state);
        for step in steps {
            run(&mut play, &step);
            check_uses(&play.state);
        }
        check_records(&play.state);
        let restored = restored(&play.state);
        check_uses(&restored);
        prop_assert!(teams(&restored).all(|team| restored.team_use(team) == play.state.team_use(team)));
    }
}

fn run(play: &mut Play, step: &Step) {
    let request = play.request(step);
    let token = match step.author {
        Author::Cluster { after } => return drop(apply(&mut play.state, after, request)),
        Author::Token(token) => token,
    };
    play.principals = TOKENS.iter().map(|id| principal(&play.state, id)).collect();
    let Some(request) = play.authorize(token, request) else { return };
    let before = play.state.clone();
    apply(&mut play.state, Ttl(0), request);
    let (after, Some(own)) = (&play.state, TEAM_OF.get(token)) else { return };
    for team in teams(&before) {
        if *team.name == **own {
            let ceiling = before.team_bytes(team).max(team.quota) + limits::TEAM_QUOTA_MIN;
            assert!(after.team_bytes(team) <= ceiling, "the team has outgrown its reserve");
        } else {
            assert_eq!(rows_of(&before, team), rows_of(after, team), "another team's rows have changed");
        }
    }
    let tables = after.governance();
    let shared = |state: &State| {
        let tables = state.governance();
        [tables.teams().digest(), tables.policies().digest(), tables.roles().digest()]
    };
    assert_eq!(shared(&before), shared(after));
    let is_changed = |token: &&Token| {
        before.governance().tokens().get(&token.accessor).is_none_or(|row| row.content != **token)
    };
    for changed in tables.tokens().iter().map(|(_, row)| &row.content).filter(is_changed) {
        assert!(token < 2, "a team's token has made a credential");
        let rules = principal(after, &changed.accessor).rules;
        assert_eq!(rules.excess(&play.principals[token].rules), None);
        assert_eq!(changed.team.as_deref(), Some(*own));
    }
    assert!(["t-ann", "t-bob", "admin"].iter().all(|id| tables.tokens().contains(&(*id).into())));
}

fn principal(state: &State, token: &str) -> Principal {
    let tables = state.governance();
    tables
        .token_principal(&tables.tokens().get(&token.into()).expect(token).content, "dc1")
        .expect("few rules")
}

fn teams(state: &State) -> impl Iterator<Item = &Team> {
    state.governance().teams().iter().map(|(_, row)| &row.content)
}

/// True if a team owns a key, by the words of the manual.
fn owns_key(team: &Team, key: &[u8]) -> bool {
    let folders = team.services.iter().chain([&team.name]).map(|name| format!("{name}/"));
    folders
        .chain(team.prefixes.iter().map(ToString::to_string))
        .any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// Keys, instances, secrets and tokens of a team.
fn rows_of(state: &State, team: &Team) -> String {
    let keys: Vec<_> = state.kv().rows(&KeyRange::all()).filter(|(key, _)| owns_key(team, key)).collect();
    let service = ServiceName::parse(&team.services[0]).expect("a name");
    let instances: Vec<_> = state.catalog().of_service(&service).collect();
    let secrets: Vec<_> =
        state.secrets().list("", "").filter(|(name, _)| owns_key(team, name.as_bytes())).collect();
    let tokens =
        state.governance().tokens().iter().filter(|(_, row)| row.content.team.as_ref() == Some(&team.id));
    format!("{keys:?} {instances:?} {secrets:?} {:?}", tokens.collect::<Vec<_>>())
}

fn check_uses(state: &State) {
    for team in teams(state) {
        let parts = state.team_use(team);
        let counted = |wanted: fn(&UsePart) -> bool| {
            parts.iter().filter(|it| wanted(&it.0)).map(|it| it.1).sum::<Amount>()
        };
        let keys = state.kv().rows(&KeyRange::all()).filter(|(key, _)| owns_key(team, key));
        let keys = keys.map(|(key, row)| Amount {
            rows: 1,
            bytes: limits::TEAM_KEY_BYTES + (key.len() + row.value.len()) as u64,
        });
        assert_eq!(counted(|part| matches!(part, UsePart::Keys(_))), keys.sum());
        let tokens =
            state.governance().tokens().iter().filter(|(_, row)| row.content.team.as_ref() == Some(&team.id));
        assert_eq!(counted(|part| *part == UsePart::Tokens).rows, tokens.count() as u64);
        let names = ["", "-sidecar-proxy"].map(|suffix| format!("{}{suffix}", team.services[0]));
        let instances =
            state.catalog().instances().filter(|it| names.contains(&it.service.name.as_str().to_lowercase()));
        assert_eq!(counted(|part| *part == UsePart::Instances).rows, instances.count() as u64);
        assert!(counted(|part| *part == UsePart::Leases).rows <= state.leases().iter().count() as u64);

        // A team that is made anew takes over the same rows.
        let mut anew = state.clone();
        let (id, prefixes) =
            (&team.id, team.prefixes.first().map_or_default(|prefix| format!(" prefixes={prefix}")));
        for line in [
            format!("governance remove team {id}"),
            format!("governance team {id} services={}{prefixes}", team.services[0]),
        ] {
            apply(&mut anew, Ttl(0), parse(&line)).result.expect("its names are free");
        }
        let is_named =
            |it: &&(UsePart, Amount)| !matches!(it.0, UsePart::Tokens | UsePart::Leases | UsePart::Queries);
        assert_eq!(parts.iter().filter(is_named).cloned().collect::<Vec<_>>(), anew.team_use(team));
    }
}

/// Checks that the first member sees only names that it may write, and only its own team.
fn check_records(state: &State) {
    let member = principal(state, TOKENS[0]);
    let reader = Reader::new(Mode::All, Some(&member.rules)).with_credential(&member.credentials);
    let query = AuditRecords { from: Index(0), limit: usize::MAX, ..AuditRecords::default() };
    let page = query.ask_as(state, &reader).expect("it may write").value;
    assert!(!page.records.is_empty());
    for linked in page.records {
        assert_eq!(linked.hash.0, [0; 32]);
        for item in &linked.record.items {
            let resource = match item.kind {
                ItemKind::Key => Resource::Key,
                ItemKind::Service => Resource::Service,
                ItemKind::Secret => Resource::Secret,
                ItemKind::Node => Resource::Node,
                ItemKind::Team => {
                    assert_eq!(item.name, "a");
                    continue;
                }
                _ => continue,
            };
            assert!(member.rules.allows(Access::Write, resource, &item.name), "{item}");
        }
    }
}

fn restored(state: &State) -> State {
    let mut restore = Restore::new(Header::of(state)).expect("a header of this release");
    snapshot::chunks(state).for_each(|chunk| restore.push(&chunk).expect("its own chunks"));
    restore.finish().expect("a whole snapshot")
}
