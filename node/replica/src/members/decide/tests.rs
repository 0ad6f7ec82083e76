use std::time::Duration;

use super::*;
use crate::raft::Timing;

const NOW: Option<Duration> = Some(Duration::from_millis(80));
const LONG_AGO: Option<Duration> = Some(Duration::from_secs(9));

fn election_timeout() -> Duration {
    Timing::for_lan().election_timeout()
}

fn peer(name: &str) -> Peer {
    Peer { name: name.to_owned(), address: format!("{name}:8300") }
}

fn voter(name: &str, heard: Option<Duration>) -> MemberState {
    MemberState { peer: peer(name), reported_address: None, votes: true, matched: Some(100), heard }
}

fn learner(name: &str, matched: u64) -> MemberState {
    MemberState { votes: false, matched: Some(matched), ..voter(name, NOW) }
}

/// Members of a cluster in which node 1 leads and 100 entries are committed.
fn seen(members: impl IntoIterator<Item = (u64, MemberState)>) -> MembersView {
    MembersView {
        leader: 1,
        at: None,
        phase: Phase::Settled,
        committed: 100,
        timing: Timing::for_lan(),
        members: members.into_iter().collect(),
    }
}

fn three(second: Option<Duration>, third: Option<Duration>) -> MembersView {
    seen([(1, voter("a", NOW)), (2, voter("b", second)), (3, voter("c", third))])
}

/// Next change by the default settings.
fn next(steward: &mut Steward, seen: &MembersView) -> Option<Change> {
    steward.next(seen, &Autopilot::default(), Moment::default())
}

/// Request to remove these nodes of the name. Without nodes: whichever servers have it.
fn wish(name: &str, nodes: &[u64]) -> RemovalRequest {
    RemovalRequest { name: name.to_owned(), nodes: nodes.iter().copied().collect(), forced: false }
}

/// Decision about a server that asked an election timeout ago.
fn join(seen: &MembersView, node: u64, peer: &Peer) -> JoinDecision {
    super::join(seen, node, peer, election_timeout())
}

/// Decision about a request that is an election timeout old.
fn removal(seen: &MembersView, name: &str, forced: bool) -> RemovalDecision {
    let wish = RemovalRequest { forced, ..wish(name, &[]) };
    super::removal(seen, &wish, election_timeout())
}

#[test]
fn a_new_server_joins_once_and_as_a_learner() {
    let cluster = three(NOW, NOW);
    let add = Change::Add { node: 4, peer: peer("d"), instead_of: BTreeSet::new() };
    assert_eq!(join(&cluster, 4, &peer("d")), JoinDecision::Admit(add));
    let mut with = cluster;
    with.members.insert(4, learner("d", 0));
    assert_eq!(join(&with, 4, &peer("d")), JoinDecision::AlreadyMember);
    assert!(matches!(join(&with, 4, &peer("e")), JoinDecision::Refused(why) if why.contains("--name")));
}

#[test]
fn a_name_is_in_use_while_its_server_answers() {
    let taken = join(&three(NOW, NOW), 9, &peer("c"));
    assert!(matches!(&taken, JoinDecision::NameInUse(why) if why.contains("c:8300")), "{taken:?}");
    // The leader itself always counts as answering.
    let own = join(&three(NOW, NOW), 9, &peer("a"));
    assert!(matches!(own, JoinDecision::NameInUse(_)));
    // A server that is silent for a moment keeps its name.
    let silent = super::join(&three(NOW, None), 9, &peer("c"), Duration::ZERO);
    assert_eq!(silent, JoinDecision::Recheck);
    // Its address is protected as well, against servers of other names.
    let elsewhere = Peer { name: "d".to_owned(), ..peer("c") };
    let refused = join(&three(NOW, NOW), 9, &elsewhere);
    assert!(
        matches!(&refused, JoinDecision::Refused(why) if why.contains("the address of \"c\"")),
        "{refused:?}"
    );
    assert!(matches!(join(&three(NOW, LONG_AGO), 9, &elsewhere), JoinDecision::Admit(_)));
}

#[test]
fn a_wiped_server_replaces_its_former_member() {
    let mut cluster = three(NOW, LONG_AGO);
    let JoinDecision::Admit(Change::Add { instead_of, .. }) = join(&cluster, 9, &peer("c")) else {
        panic!("a server of this name is not heard any more");
    };
    assert_eq!(instead_of, BTreeSet::new(), "a voter goes later");
    cluster.members.insert(9, learner("c", 100));
    // The server was wiped once more, before it had caught up.
    cluster.members.get_mut(&9).unwrap().heard = LONG_AGO;
    let JoinDecision::Admit(Change::Add { instead_of, .. }) = join(&cluster, 10, &peer("c")) else {
        panic!("nor is this one");
    };
    assert_eq!(instead_of, BTreeSet::from([9]));
    cluster.members.insert(9, learner("c", 100));
    let mut steward = Steward { committed: Some(100), ..Steward::default() };
    let promote = Change::Promote { node: 9, instead_of: BTreeSet::from([3]) };
    assert_eq!(next(&mut steward, &cluster), Some(promote));
    // If the old server has returned meanwhile, it keeps its vote.
    cluster.members.insert(3, voter("c", NOW));
    assert_eq!(next(&mut steward, &cluster), None);
}

#[test]
fn voters_and_learners_are_limited() {
    let full = seen((1..=limits::VOTERS_MAX as u64).map(|id| (id, voter(&format!("n{id}"), NOW))));
    let refused = join(&full, 77, &peer("x"));
    assert!(
        matches!(&refused, JoinDecision::Refused(why) if why.contains("spine members remove")),
        "{refused:?}"
    );
    let mut one_lost = full;
    one_lost.members.insert(2, voter("n2", LONG_AGO));
    assert!(matches!(join(&one_lost, 77, &peer("n2")), JoinDecision::Admit(_)));
    let mut busy = three(NOW, NOW);
    for id in 0..limits::LEARNERS_MAX as u64 {
        assert!(matches!(join(&busy, 77, &peer("x")), JoinDecision::Admit(_)));
        busy.members.insert(10 + id, learner(&format!("n{id}"), 0));
    }
    assert!(matches!(join(&busy, 77, &peer("x")), JoinDecision::NotNow(_)));
}

#[test]
fn no_more_servers_are_admitted_than_may_vote() {
    let names = (1..).map(|number| format!("n{number}"));
    let ids = 1..limits::VOTERS_MAX as u64;
    let mut cluster = seen(ids.zip(names).map(|(id, name)| (id, voter(&name, NOW))));
    assert!(matches!(join(&cluster, 77, &peer("x")), JoinDecision::Admit(_)));
    cluster.members.insert(77, learner("x", 100));
    assert!(matches!(join(&cluster, 78, &peer("y")), JoinDecision::Refused(_)));
    // A server that was wiped replaces its former member.
    cluster.members.insert(2, voter("n2", LONG_AGO));
    assert!(matches!(join(&cluster, 79, &peer("n2")), JoinDecision::Admit(_)));
    // An earlier release admitted more. They don't become voters, except for the one that replaces a voter.
    cluster.members.insert(77, voter("x", NOW));
    cluster.members.insert(78, learner("y", 100));
    let mut steward = Steward { committed: Some(100), ..Steward::default() };
    assert_eq!(next(&mut steward, &cluster), None);
    cluster.members.insert(79, learner("n2", 100));
    let promote = Change::Promote { node: 79, instead_of: BTreeSet::from([2]) };
    assert_eq!(next(&mut steward, &cluster), Some(promote));
}

#[test]
fn a_learner_is_promoted_once_it_has_all_that_was_committed_at_the_last_check() {
    let mut cluster = three(NOW, NOW);
    cluster.members.insert(4, learner("d", 40));
    let mut steward = Steward::default();
    // The first check has nothing to compare with.
    cluster.members.insert(4, learner("d", 100));
    assert_eq!(next(&mut steward, &cluster), None);
    cluster.members.insert(4, learner("d", 99));
    cluster.committed = 150;
    assert_eq!(next(&mut steward, &cluster), None);
    cluster.members.insert(4, learner("d", 151));
    cluster.committed = 200;
    let promote = Change::Promote { node: 4, instead_of: BTreeSet::new() };
    assert_eq!(next(&mut steward, &cluster), Some(promote.clone()));
    // A server that fell silent is not promoted, whatever it has.
    cluster.members.get_mut(&4).unwrap().heard = Some(election_timeout() + Duration::from_millis(1));
    cluster.members.get_mut(&4).unwrap().matched = Some(200);
    assert_eq!(next(&mut steward, &cluster), None);
}

#[test]
fn changes_are_made_one_at_a_time_and_an_unfinished_one_first() {
    let mut cluster = three(NOW, NOW);
    cluster.members.insert(4, learner("d", 100));
    cluster.members.get_mut(&2).unwrap().reported_address = Some("b:9300".to_owned());
    let mut steward = Steward { committed: Some(100), ..Steward::default() };
    cluster.phase = Phase::Uncommitted;
    assert_eq!(next(&mut steward, &cluster), None);
    assert!(matches!(join(&cluster, 9, &peer("e")), JoinDecision::NotNow(_)));
    assert!(matches!(removal(&cluster, "b", false), RemovalDecision::NotNow(_)));
    cluster.phase = Phase::Halfway;
    assert_eq!(next(&mut steward, &cluster), Some(Change::Finish));
    cluster.phase = Phase::Settled;
    let moved = Change::Move { node: 2, peer: Peer { address: "b:9300".to_owned(), ..peer("b") } };
    assert_eq!(next(&mut steward, &cluster), Some(moved));
    cluster.members.get_mut(&2).unwrap().peer.address = "b:9300".to_owned();
    assert!(matches!(next(&mut steward, &cluster), Some(Change::Promote { node: 4, .. })));
}

#[test]
fn a_server_is_removed_if_the_remaining_voters_have_a_quorum() {
    let gone = |voters: &[u64], learners: &[u64], id| {
        let change = Change::Remove {
            voters: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
        };
        RemovalDecision::Remove(change, id)
    };
    assert_eq!(removal(&three(NOW, NOW), "c", false), gone(&[3], &[], 3));
    assert_eq!(removal(&three(NOW, LONG_AGO), "c", false), gone(&[3], &[], 3));
    assert_eq!(removal(&three(NOW, NOW), "x", false), RemovalDecision::Unknown);
    assert_eq!(removal(&three(NOW, NOW), "a", false), RemovalDecision::HandOver);
    // One of three is down. Without one of the two others there is no quorum.
    let refused = removal(&three(NOW, LONG_AGO), "b", false);
    assert!(
        matches!(&refused, RemovalDecision::Refused(why) if why.contains("until c is back") && why.contains("--force")),
        "{refused:?}"
    );
    assert_eq!(removal(&three(NOW, LONG_AGO), "b", true), gone(&[2], &[], 2));
    let alone = seen([(1, voter("a", NOW))]);
    for forced in [false, true] {
        assert!(
            matches!(removal(&alone, "a", forced), RemovalDecision::Refused(why) if why.contains("only voter"))
        );
    }
}

#[test]
fn answers_from_before_the_request_to_remove_do_not_count() {
    let cluster = three(NOW, NOW);
    let wished = |ago| super::removal(&cluster, &wish("c", &[]), Duration::from_millis(ago));
    assert!(matches!(wished(79), RemovalDecision::Refused(why) if why.contains("until b is back")));
    assert!(matches!(wished(80), RemovalDecision::Remove(..)));
}

#[test]
fn a_learner_that_has_just_fallen_silent_is_not_promoted() {
    let mut steward = Steward { committed: Some(100), ..Steward::default() };
    let mut cluster = three(NOW, NOW);
    let mut silent = learner("d", 100);
    silent.heard = Some(Duration::from_millis(400));
    cluster.members.insert(4, silent);
    assert_eq!(next(&mut steward, &cluster), None);
    cluster.members.insert(4, learner("d", 100));
    assert!(matches!(next(&mut steward, &cluster), Some(Change::Promote { node: 4, .. })));
}

#[test]
fn a_learner_is_removed_without_a_quorum_and_with_the_voter_of_its_name() {
    let mut cluster = three(NOW, LONG_AGO);
    cluster.members.insert(4, learner("d", 0));
    cluster.members.insert(9, learner("c", 0));
    let learner_alone = Change::Remove { voters: BTreeSet::new(), learners: BTreeSet::from([4]) };
    assert_eq!(removal(&cluster, "d", false), RemovalDecision::Remove(learner_alone, 4));
    let both = Change::Remove { voters: BTreeSet::from([3]), learners: BTreeSet::from([9]) };
    assert_eq!(removal(&cluster, "c", false), RemovalDecision::Remove(both, 3));
}

#[test]
fn a_repeated_request_spares_a_later_server_of_the_same_name() {
    let wished =
        |seen: &MembersView, nodes: &[u64]| super::removal(seen, &wish("c", nodes), election_timeout());
    let voter_alone = Change::Remove { voters: BTreeSet::from([3]), learners: BTreeSet::new() };
    // The new server joins before the old one is removed.
    let mut cluster = three(NOW, LONG_AGO);
    cluster.members.insert(9, learner("c", 0));
    assert_eq!(wished(&cluster, &[3]), RemovalDecision::Remove(voter_alone, 3));
    // The old server is removed. The new one is a learner first, then a voter.
    cluster.members.remove(&3);
    assert_eq!(wished(&cluster, &[3]), RemovalDecision::Unknown);
    cluster.members.insert(9, voter("c", NOW));
    assert_eq!(wished(&cluster, &[3]), RemovalDecision::Unknown);
    assert!(matches!(wished(&cluster, &[3, 9]), RemovalDecision::Remove(_, 9)));
    // A node id with another name matches no server.
    assert_eq!(super::removal(&cluster, &wish("b", &[9]), election_timeout()), RemovalDecision::Unknown);
}

/// A repeated request takes a missing server for the success of its first attempt.
#[test]
fn a_server_is_gone_only_once_its_removal_is_committed() {
    let mut cluster = three(NOW, NOW);
    cluster.members.remove(&3);
    cluster.phase = Phase::Uncommitted;
    assert!(matches!(removal(&cluster, "c", false), RemovalDecision::NotNow(_)));
    cluster.phase = Phase::Settled;
    assert_eq!(removal(&cluster, "c", false), RemovalDecision::Unknown);
}

/// Moment at this many seconds.
fn at(seconds: u64) -> Moment {
    let monotonic = Duration::from_secs(seconds);
    Moment { monotonic, ..Moment::default() }
}

#[test]
fn a_new_server_gets_its_vote_once_it_was_healthy_for_long_enough() {
    let settings = Autopilot { stable_before_vote: spine_core::Ttl::seconds(10), ..Autopilot::default() };
    let mut cluster = three(NOW, NOW);
    cluster.members.insert(4, learner("d", 100));
    let (mut steward, mut silent) = (Steward::default(), cluster.clone());
    silent.members.insert(4, voter("d", LONG_AGO));
    silent.members.get_mut(&4).unwrap().votes = false;
    assert_eq!(steward.next(&cluster, &settings, at(0)), None);
    assert_eq!(steward.next(&silent, &settings, at(5)), None);
    assert_eq!(steward.next(&cluster, &settings, at(6)), None);
    assert_eq!(steward.next(&cluster, &settings, at(15)), None);
    let promoted = steward.next(&cluster, &settings, at(16));
    assert!(matches!(promoted, Some(Change::Promote { node: 4, .. })), "{promoted:?}");
}

#[test]
fn a_new_server_takes_the_place_of_a_lost_one_if_the_settings_say_so() {
    let settings = |voters_min| Autopilot { replaces_lost: true, voters_min, ..Autopilot::default() };
    let mut cluster = three(NOW, LONG_AGO);
    cluster.members.insert(4, learner("d", 100));
    let instead_of = |settings: &Autopilot| {
        let mut steward = Steward::default();
        // The leader waits until it knows whether the silent server is lost.
        assert_eq!(steward.next(&cluster, settings, at(0)), None);
        let first = steward.next(&cluster, settings, at(0));
        let second = steward.next(&cluster, settings, at(2));
        match (first, second) {
            (Some(Change::Promote { instead_of, .. }), _) => (0, instead_of),
            (None, Some(Change::Promote { instead_of, .. })) => (2, instead_of),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(instead_of(&settings(3)), (2, BTreeSet::from([3])));
    assert_eq!(instead_of(&settings(4)), (0, BTreeSet::new()));
    assert_eq!(instead_of(&Autopilot::default()), (0, BTreeSet::new()));
}

#[test]
fn a_server_is_healthy_while_it_answers_and_keeps_up() {
    let settings = Autopilot::default();
    let healthy = |member: MemberState| {
        let cluster = seen([(1, voter("a", NOW)), (2, member.clone())]);
        super::super::health::is_healthy(&cluster, &settings, 2, &member)
    };
    let mut behind = voter("b", NOW);
    assert!(healthy(behind.clone()));
    assert!(!healthy(voter("b", LONG_AGO)));
    assert!(!healthy(voter("b", None)));
    let mut cluster = seen([(1, voter("a", NOW))]);
    cluster.members.get_mut(&1).unwrap().matched = Some(1_000);
    behind.matched = Some(750);
    assert!(super::super::health::is_healthy(&cluster, &settings, 2, &behind));
    behind.matched = Some(749);
    assert!(!super::super::health::is_healthy(&cluster, &settings, 2, &behind));
}
