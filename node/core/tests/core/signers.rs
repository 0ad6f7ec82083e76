//! Revocations by the signers of grants.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use bytes::Bytes;
use spine_core::{
    Command, Dialect, Entry, GovernanceChange, GovernanceUpdate, GrantRevocation, Outcome, RULES_KNOWN,
    Rejection, Request, State, Time, WallTime,
    access::{
        AccessSettings, Authority, Authorization, GrantBlock, GrantClaims, Mode, Principal, Reason, RuleSet,
    },
    limits,
};

use crate::script::access::with;

const ROOT: [u8; 32] = [1; 32];
const TEAM: [u8; 32] = [2; 32];
const EXPIRES: Option<WallTime> = Some(WallTime(100));

/// State with a root authority and the authority `team`, in which writes need a right.
fn governed(level: u32) -> State {
    let team = with(|team: &mut Authority| {
        (team.name, team.key, team.parent) =
            ("team".into(), TEAM.to_vec().into(), Some(Authority::ROOT.into()));
    });
    let changes = [
        GovernanceChange::SetAuthority(Authority::root(ROOT)),
        GovernanceChange::SetAuthority(team),
        GovernanceChange::SetSettings(with(|settings: &mut AccessSettings| settings.mode = Mode::Writes)),
    ];
    let mut state = State::default();
    for command in [Command::RulesRaise(level)].into_iter().chain(changes.map(command)) {
        apply(&mut state, Request::internal(command)).unwrap();
    }
    state
}

fn command(change: GovernanceChange) -> Command {
    Command::Governance(Box::new(GovernanceUpdate::always(change)))
}

fn apply(state: &mut State, request: Request) -> Result<Outcome, Rejection> {
    state.apply(&Entry { time: Time(0), wall: WallTime(0), requests: vec![request] }).applied.remove(0).result
}

fn grant(state: &State, authority: &str, subject: &str, id: &'static str) -> Result<Principal, Reason> {
    let block = GrantBlock { id: id.into(), rules: RuleSet::default(), not_before: None, expires: EXPIRES };
    let (subject, authority) = (subject.into(), authority.into());
    state.governance().grant(&GrantClaims { subject, authority, issued: WallTime(0), blocks: vec![block] })
}

/// Revokes an id with a grant of the team that has this subject, and relies on no right.
fn revoke(
    state: &mut State,
    subject: &str,
    id: Bytes,
    expires: Option<WallTime>,
) -> Result<Outcome, Rejection> {
    let author = grant(state, "team", subject, "proof").unwrap().author(Dialect::Native, None);
    let authorization =
        Authorization { author, ranges: Vec::new(), governance_revision: state.governance().revision() };
    let revocation = GovernanceChange::RevokeGrants(GrantRevocation { ids: vec![id], expires });
    apply(state, Request { authorization, ..Request::internal(command(revocation)) })
}

#[test]
fn a_signer_ends_only_grants_of_its_key() {
    let mut state = governed(RULES_KNOWN);
    let own = GrantRevocation::signers_id(&TEAM, b"g");
    for (subject, id, expires) in [
        ("ci", own.clone(), EXPIRES),
        (Authority::REVOKER, "g".into(), EXPIRES),
        (Authority::REVOKER, GrantRevocation::signers_id(&ROOT, b"g"), EXPIRES),
        (Authority::REVOKER, own.clone(), None),
    ] {
        let refused = revoke(&mut state, subject, id.clone(), expires);
        assert!(matches!(refused, Err(Rejection::StaleAuthorization(_))), "{subject} {id:?}: {refused:?}");
    }
    assert!(revoke(&mut governed(10), Authority::REVOKER, own.clone(), EXPIRES).is_err());

    let holder = grant(&state, "team", "ci", "g").unwrap().author(Dialect::Native, None);
    let under_way = Authorization {
        author: holder,
        ranges: Vec::new(),
        governance_revision: state.governance().revision(),
    };
    revoke(&mut state, Authority::REVOKER, own, EXPIRES).unwrap();
    assert_eq!(grant(&state, "team", "ci", "g"), Err(Reason::Revoked));
    assert!(state.governance().check_authorization(&under_way, Vec::new).is_err());
    assert!(grant(&state, Authority::ROOT, "ci", "g").is_ok());

    // It neither hides its authority from lists, nor changes the tables by a repetition.
    let empty = GrantRevocation::signers_id(&TEAM, b"");
    revoke(&mut state, Authority::REVOKER, empty.clone(), EXPIRES).unwrap();
    assert!(state.governance().widest_grant(&"team".into()).is_ok());
    let revision = state.governance().revision();
    revoke(&mut state, Authority::REVOKER, empty, Some(WallTime(200))).unwrap();
    assert_eq!(state.governance().revision(), revision);
}

#[test]
fn a_signer_leaves_room_for_the_revocations_of_others() {
    let mut state = governed(RULES_KNOWN);
    let id = |number: usize| GrantRevocation::signers_id(&TEAM, &number.to_be_bytes());
    for number in 0..limits::SIGNER_REVOCATIONS_MAX {
        revoke(&mut state, Authority::REVOKER, id(number), EXPIRES).unwrap();
    }
    let refused = revoke(&mut state, Authority::REVOKER, id(limits::SIGNER_REVOCATIONS_MAX), EXPIRES);
    assert!(matches!(refused, Err(Rejection::TooMany { .. })), "{refused:?}");
    assert_eq!(state.governance().revocations().len(), limits::SIGNER_REVOCATIONS_MAX);
}
