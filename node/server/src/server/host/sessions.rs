//! Sessions of Consul's API that a diagnosis names.

use spine_consul::is_short_session;
use spine_core::{AllLeases, Feature, LeaseView, Query, State, WithTtlTexts};

/// Number of sessions that are named.
const NAMED: usize = 16;

/// Names of the first sessions that last only their TTL, and the number of all of them.
pub(super) fn short(state: &State) -> (Vec<String>, u64) {
    if state.has(Feature::DoubledRenewals) {
        return (Vec::new(), 0);
    }
    let (mut leases, texts) = WithTtlTexts(AllLeases::default()).ask(state).value;
    leases.retain(|lease| is_short_session(lease, &texts));
    (leases.iter().take(NAMED).map(name).collect(), leases.len() as u64)
}

fn name(session: &LeaseView) -> String {
    let id = uuid::Uuid::from_u128(session.id.0);
    match session.terms.as_ref().map(|terms| &terms.name).filter(|name| !name.is_empty()) {
        Some(name) => format!("{name:?} ({id})"),
        None => id.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{
        Command, Entry, LeaseId, LeaseOpen, LeaseTerms, Member, NodeName, Request, SpelledLeaseOpen, Time,
        Ttl, WallTime,
    };

    use super::*;

    fn apply(state: &mut State, command: Command) {
        let entry = Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(command)] };
        state.apply(&entry).applied.remove(0).result.unwrap();
    }

    #[test]
    fn sessions_of_older_releases_are_named_until_level_9() {
        let (mut state, node) = (State::new(), NodeName::parse("n1").unwrap());
        apply(&mut state, Command::RulesRaise(8));
        let member = Member {
            name: node.clone(),
            id: 1,
            node_uuid: "uuid".into(),
            host: "127.0.0.1".into(),
            peer_address: "".into(),
            http_address: "".into(),
            grpc_address: "".into(),
            version: "0.6.0".into(),
            rules: 9,
        };
        apply(&mut state, Command::MemberUp(member));
        let leases = [
            ("", 15, None, true),
            ("patroni", 15, Some("15.0s"), true),
            ("doubled", 30, Some("15.0s"), true),
            ("hms_spine", 15, None, true),
            ("too short for a session", 9, None, true),
            ("without a node", 15, None, false),
        ];
        for (id, (name, seconds, text, has_node)) in (1..).zip(leases) {
            let node = has_node.then(|| node.clone());
            let terms = LeaseTerms { name: name.into(), node, ..LeaseTerms::default() };
            let open = LeaseOpen { id: LeaseId(id), ttl: Some(Ttl::seconds(seconds)), terms };
            let command = match text {
                Some(text) => {
                    Command::SpelledLeaseOpen(SpelledLeaseOpen { open, ttl_text: text.into() }.into())
                }
                None => Command::LeaseOpen(open.into()),
            };
            apply(&mut state, command);
        }
        let names =
            ["00000000-0000-0000-0000-000000000001", "\"patroni\" (00000000-0000-0000-0000-000000000002)"];
        assert_eq!(short(&state), (names.map(String::from).into(), 2));
        apply(&mut state, Command::RulesRaise(9));
        assert_eq!(short(&state), (Vec::new(), 0));
    }
}
