//! Parts beside etcd: keys, watches and leases, over etcd's API.

pub(crate) mod calls;
mod cluster;
mod credentials;
mod cycles;
mod failover;
pub(crate) mod grpc;
mod keys;
pub(crate) mod kv;
mod leases;
mod native;
mod reports;
mod state;
mod steady_puts;
mod tool;
mod watches;

use self::cluster::Cluster;
use super::{
    figure::Figure,
    options::Program,
    part::Part,
    plan::Plan,
    step::{LONG_TURN_WITHIN, Step, both},
    turn::within,
};
use crate::BenchResult;

pub(crate) const NAME: &str = "etcd";

pub(crate) const PARTS: &[Part] = &[
    Part::new("idle", |step| Box::pin(state::idle(step))),
    Part::new("puts", |step| Box::pin(kv::puts(step))).also_in_production(),
    Part::new("ranges", |step| Box::pin(kv::ranges(step))).also_in_production(),
    Part::new("tool", |step| Box::pin(tool::measure(step))).also_in_production(),
    Part::new("native", |step| Box::pin(native::measure(step))).also_in_production(),
    Part::new("txns", |step| Box::pin(kv::txns(step))).also_in_production(),
    Part::new("watches", |step| Box::pin(watches::events(step))).also_in_production(),
    Part::new("idle-watchers", |step| {
        Box::pin(long_pair(step, "idle watchers", watches::idle_count, watches::idle))
    })
    .also_in_production()
    .long(),
    Part::new("reports", |step| Box::pin(reports::measure(step))),
    Part::new("leases", |step| Box::pin(leases::calls(step))).also_in_production(),
    Part::new("instances", |step| {
        Box::pin(long_pair(step, "instances with leases of 10 s", |plan| plan.instances, leases::instances))
    })
    .also_in_production()
    .long(),
    Part::new("many-leases", |step| {
        Box::pin(long_pair(step, "leases of 10 s kept alive", |plan| plan.many_leases, leases::many))
    })
    .also_in_production()
    .long(),
    Part::new("expiry", |step| {
        Box::pin(long_pair(step, "leases expire at once", |plan| plan.expiring_leases, leases::expiry))
    })
    .also_in_production()
    .long(),
    Part::new("small-state", |step| Box::pin(state::small(step))),
    Part::new("large-state", |step| Box::pin(state::large(step))),
    Part::new("deletion", |step| Box::pin(state::deletion(step))),
    Part::new("keys", |step| Box::pin(long_pair(step, "keys", |plan| plan.keys, keys::measure)))
        .also_in_production()
        .long(),
    Part::new("failover", |step| Box::pin(failover::measure(step))).also_in_production(),
    Part::new("do-nothing", |step| Box::pin(kv::beside_do_nothing(step))),
];

/// Measures one pair. Each side gets a new cluster, which exists only during its turn.
async fn long_pair(
    step: &mut Step<'_>,
    load: &str,
    size: fn(&Plan) -> usize,
    turn: impl AsyncFn(&mut Cluster, &Plan) -> BenchResult<Vec<Figure>>,
) -> BenchResult {
    let plan = step.plan;
    let on = async |program: &Program| {
        let mut cluster = Cluster::of(step, program).await?;
        let figures = within(LONG_TURN_WITHIN, "a turn", turn(&mut cluster, plan)).await;
        Ok(figures.map_err(|error| format!("on {program}: {error}"))?)
    };
    let [spine, etcd] = step.programs();
    let pair = if plan.is_measurement {
        [on(spine).await?, on(etcd).await?]
    } else {
        both([spine, etcd], on).await?
    };
    step.has_full_size = size(plan) == size(&Plan::WHOLE) && plan.kept_alive == Plan::WHOLE.kept_alive;
    step.add_pair(&format!("{} {load}", size(plan)), NAME, pair);
    Ok(())
}
