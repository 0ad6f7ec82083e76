//! Second opinions: a check becomes critical only if another server finds the same. Nothing here blocks.
//!
//! A server may lose its route to the services while it can still reach the other servers. All its probes
//! fail then, and all instances that it checks would stop passing. So a failed run that would make a check
//! critical, or keep it so, is followed by a run on the next live server in the check's ranking. If that run
//! doesn't fail, its result is used instead. The same holds for a warning, if the check's thresholds turn a
//! few failures into one.
//!
//! For a check that stays critical, another server is asked after 1, 2, 4 and 8 consecutive failed runs, and
//! then after every eighth. If a service has recovered, but this server can't reach it, that is noticed after
//! about the length of the outage. A service that is gone for good costs an eighth more probes. If only this
//! server finds a check critical, another one is asked after every run, because no other server probes the
//! check otherwise.
//!
//! Invariant: a server probes only what its own state says.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::{
    CheckKey, Member, MemberStatus, NodeName, State, Status,
    health::{NO_RESPONSE, ranking},
    limits::OUTPUT_BYTES_MAX,
};

use super::ProbeResult;

/// Failed runs from one question to the next, for a check that stays critical.
const ASK_EVERY: u32 = 8;

/// Result of another server's probe, after one of this server has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Opinion {
    pub(super) server: NodeName,
    pub(super) finding: ProbeResult,
}

/// Returns true if another server should be asked after this number of consecutive failed runs, the last of
/// which changed nothing.
pub(super) fn is_opinion_due(runs: u32) -> bool {
    if runs < ASK_EVERY { runs.is_power_of_two() } else { runs.is_multiple_of(ASK_EVERY) }
}

/// All live servers except `me`.
pub(super) fn other_live_servers<'a>(
    state: &'a State,
    me: &'a NodeName,
) -> impl Iterator<Item = &'a Arc<Member>> {
    let is_alive = |name| state.liveness_of(name).status == MemberStatus::Alive;
    state.members().filter(move |member| member.name != *me && is_alive(&member.name))
}

/// All live servers except `me`, in the order in which they are asked about a check.
pub(super) fn ranked_servers(state: &State, check: &CheckKey, me: &NodeName) -> Vec<Arc<Member>> {
    let live: BTreeMap<_, _> = other_live_servers(state, me).map(|member| (&member.name, member)).collect();
    let ranked = ranking(check, live.keys().copied()).into_iter();
    ranked.map(|name| live[name].clone()).collect()
}

/// Combines the failed run of `me` with the other server's result. It is critical only if the other server
/// failed, too.
pub(super) fn combined(me: &NodeName, own: &ProbeResult, other: &Opinion) -> ProbeResult {
    let Opinion { server, finding } = other;
    let summary = match finding.status {
        // One server's observation outweighs the other's silence.
        Status::Critical if own.is_silent() && finding.is_silent() => {
            format!("{NO_RESPONSE} to {me} and to {server}.")
        }
        Status::Critical => format!("Critical from {me} and from {server}."),
        status => format!("Critical from {me} only, {} from {server}.", status.as_str()),
    };
    let frame = format!("{summary}\n{me}: \n{server}: ").len();
    let half = OUTPUT_BYTES_MAX.saturating_sub(frame) / 2;
    let here = beginning(&own.output, half);
    let there = beginning(&finding.output, half);
    ProbeResult::new(finding.status, format!("{summary}\n{me}: {here}\n{server}: {there}"))
}

fn beginning(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> NodeName {
        NodeName::parse(name).unwrap()
    }

    #[test]
    fn other_servers_are_asked_less_often_about_a_lasting_failure() {
        let asked: Vec<_> = (1..=32).filter(|runs| is_opinion_due(*runs)).collect();
        assert_eq!(asked, [1, 2, 4, 8, 16, 24, 32]);
    }

    #[test]
    fn the_output_contains_both_results() {
        let own = ProbeResult::critical("refused");
        for (status, output, expected) in [
            (Status::Critical, "no answer", "Critical from n1 and from n2.\nn1: refused\nn2: no answer"),
            (Status::Passing, "200 OK", "Critical from n1 only, passing from n2.\nn1: refused\nn2: 200 OK"),
        ] {
            let other = Opinion { server: name("n2"), finding: ProbeResult::new(status, output) };
            let both = combined(&name("n1"), &own, &other);
            assert_eq!((both.status, &*both.output), (status, expected));
        }
    }

    #[test]
    fn a_failure_is_silence_only_if_no_server_got_a_response() {
        let [silent, refused] = [ProbeResult::silent("timeout"), ProbeResult::critical("refused")];
        for (own, other, is_silent) in
            [(&silent, &silent, true), (&silent, &refused, false), (&refused, &silent, false)]
        {
            let other = Opinion { server: name("n2"), finding: other.clone() };
            assert_eq!(combined(&name("n1"), own, &other).is_silent(), is_silent);
        }
    }

    #[test]
    fn both_outputs_get_the_same_space() {
        let other =
            Opinion { server: name("n2"), finding: ProbeResult::critical("ü".repeat(OUTPUT_BYTES_MAX)) };
        let own = ProbeResult::critical("x".repeat(OUTPUT_BYTES_MAX));
        let both = combined(&name("n1"), &own, &other).output;
        assert!(both.len() <= OUTPUT_BYTES_MAX);
        let half = OUTPUT_BYTES_MAX / 2 - 50;
        assert!(both.contains(&"x".repeat(half)) && both.contains(&"ü".repeat(half / 2)));
    }
}
