//! The same tenants on a cluster of `spine init`, while the agent of their host must decide alone: first its
//! only server is cut off from the others, then there is none.
//!
//! Before that, A sends to every route of the agent, so that the agent remembers whatever A can make it believe.
//! In each phase B's answers must be the same before and after A's requests.

use tokio::task::block_in_place;

use crate::{
    begin_round,
    routes::{ROUTES, Route},
    script::{self, SCRIPTS},
    site::Site,
    stranger::Stranger,
    verdict::Verdict,
    weighted_routes,
};

/// Route that an agent without a leader opens to every token with a right on its host, as `docs/reference/agent.md` says.
const OPENED: &str = "agent GET /v1/agent/self";

pub(crate) async fn run(mode: &'static str, seed: u64) -> Verdict {
    let mut facts = SCRIPTS.facts.clone();
    let mut site = Site::found(mode, &mut facts).await;
    for name in ["founder", "operator"] {
        script::must_run(name, &site, &mut facts).await;
    }
    site.start_agent(&facts["agent-token"]);
    script::must_run("b-begins", &site, &mut facts).await;
    begin_round(0, &mut facts);
    script::run("a-restores", &site, &mut facts).await;

    let of_agent: Vec<_> = weighted_routes().into_iter().filter(|route| route.is_of_agent).collect();
    // A server without a leader takes seconds to refuse a request, so that phase gets only the calls about hosts.
    let about_hosts: Vec<_> = ROUTES.iter().filter(|route| route.name.contains(" /v1/agent/")).collect();
    let (mut a, mut verdict) = (Stranger::new(seed), Verdict::new(mode, seed));
    let phases: [(Option<usize>, Vec<&'static Route>); 3] =
        [(None, of_agent.clone()), (Some(1), about_hosts), (Some(0), of_agent)];
    for (phase, (servers_left, mut routes)) in phases.into_iter().enumerate() {
        if let Some(left) = servers_left {
            block_in_place(|| site.founded().kill_all_but(left));
            routes.retain(|route| route.label() != OPENED);
        }
        let expected = script::must_run("b-on-host", &site, &mut facts).await;
        let mut facts_of_a = facts.clone();
        let (tried, ()) = tokio::join!(
            script::run("a-on-host", &site, &mut facts_of_a),
            a.send(routes, false, &site, &facts)
        );
        if servers_left.is_none() {
            script::run("a-changes-nothing", &site, &mut facts).await;
        }
        let seen = script::run("b-on-host", &site, &mut facts).await;
        verdict.judge_steps_of_a(&tried);
        verdict.judge_a(&a.hang_up(), &site.take_probes());
        verdict.judge_b(phase, &expected, &seen);
        if verdict.is_b_harmed() {
            break;
        }
    }
    verdict.judge_panics(&site.panics());
    verdict
}
