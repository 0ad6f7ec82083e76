//! Parts of the benchmark, and the alternation of the two sides.

mod failover;
mod keys;
pub(super) mod kv;
mod leases;
mod registry;
mod watches;

use std::time::Duration;

use super::{
    cluster::{Cluster, Column, SPINE_ELECTION},
    figure::{Figure, Row},
    options::{Options, Program},
    plan::Plan,
    report::rounded,
    turn::within,
};
use crate::BenchResult;

const ETCD: &str = "etcd";
/// Time limit of a turn on clusters that stay up.
const TURN_WITHIN: Duration = Duration::from_mins(3);
/// Time limit of a turn on a cluster of its own.
const LONG_TURN_WITHIN: Duration = Duration::from_mins(30);

/// Group of rows that can be measured alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Puts,
    Ranges,
    Txns,
    Watches,
    IdleWatchers,
    Leases,
    Instances,
    ManyLeases,
    Expiry,
    Keys,
    Failover,
    Consul,
    Rnacos,
}

impl Part {
    pub(super) const ALL: [Self; 13] = [
        Self::Puts,
        Self::Ranges,
        Self::Txns,
        Self::Watches,
        Self::IdleWatchers,
        Self::Leases,
        Self::Instances,
        Self::ManyLeases,
        Self::Expiry,
        Self::Keys,
        Self::Failover,
        Self::Consul,
        Self::Rnacos,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Puts => "puts",
            Self::Ranges => "ranges",
            Self::Txns => "txns",
            Self::Watches => "watches",
            Self::IdleWatchers => "idle-watchers",
            Self::Leases => "leases",
            Self::Instances => "instances",
            Self::ManyLeases => "many-leases",
            Self::Expiry => "expiry",
            Self::Keys => "keys",
            Self::Failover => "failover",
            Self::Consul => "consul",
            Self::Rnacos => "rnacos",
        }
    }

    pub(super) fn has_production_column(self) -> bool {
        !matches!(self, Self::Consul | Self::Rnacos)
    }

    /// Number of steps in each column.
    pub(super) fn steps(self, plan: &Plan) -> usize {
        match self {
            Self::IdleWatchers | Self::Instances | Self::ManyLeases | Self::Expiry | Self::Keys => {
                plan.long_pairs
            }
            Self::Puts
            | Self::Ranges
            | Self::Txns
            | Self::Watches
            | Self::Leases
            | Self::Failover
            | Self::Consul
            | Self::Rnacos => 1,
        }
    }

    pub(super) async fn measure(self, step: &mut Step<'_>) -> BenchResult {
        match self {
            Self::Puts => kv::puts(step).await,
            Self::Ranges => kv::ranges(step).await,
            Self::Txns => kv::txns(step).await,
            Self::Watches => watches::events(step).await,
            Self::IdleWatchers => step.long_pair("idle watchers", watches::idle_count, watches::idle).await,
            Self::Leases => leases::calls(step).await,
            Self::Instances => {
                step.long_pair("instances with leases of 10 s", |plan| plan.instances, leases::instances)
                    .await
            }
            Self::ManyLeases => {
                step.long_pair("leases of 10 s kept alive", |plan| plan.many_leases, leases::many).await
            }
            Self::Expiry => {
                step.long_pair("leases expire at once", |plan| plan.expiring_leases, leases::expiry).await
            }
            Self::Keys => step.long_pair("keys", |plan| plan.keys, keys::measure).await,
            Self::Failover => failover::measure(step).await,
            Self::Consul => registry::consul(step).await,
            Self::Rnacos => registry::rnacos(step).await,
        }
    }
}

/// A step in progress. In each array of two, Spine comes first and the peer second.
pub(super) struct Step<'a> {
    options: &'a Options,
    plan: &'a Plan,
    column: Column,
    /// Number of pairs of each load.
    pairs: usize,
    has_full_size: bool,
    rows: Vec<Row>,
}

impl<'a> Step<'a> {
    pub(super) fn new(options: &'a Options, column: Column) -> Self {
        let plan = &options.plan;
        Self {
            options,
            plan,
            column,
            pairs: plan.pairs,
            has_full_size: plan.is_measurement,
            rows: Vec::new(),
        }
    }

    pub(super) fn into_rows(self) -> Vec<Row> {
        self.rows
    }

    async fn cluster(&self, program: &Program) -> BenchResult<Cluster> {
        // A check for errors would spend much of its time on etcd's first elections.
        let etcd_options = if self.plan.is_measurement { &[] } else { SPINE_ELECTION };
        let cluster = Box::pin(Cluster::start(self.options, program, self.column, etcd_options)).await?;
        cluster.processes.await_idle().await;
        Ok(cluster)
    }

    async fn clusters(&self) -> BenchResult<[Cluster; 2]> {
        both([&self.options.spine, &self.options.etcd], async |program| self.cluster(program).await).await
    }

    /// Lets the two sides take turns with one load.
    async fn alternate<S>(
        &mut self,
        load: &str,
        peer: &str,
        [mut ours, mut theirs]: [S; 2],
        turn: impl AsyncFn(&mut S) -> BenchResult<Vec<Figure>>,
    ) -> BenchResult {
        if !full_name(load, peer).contains(&self.options.load) {
            return Ok(());
        }
        for _ in 0..self.pairs {
            let first = within(TURN_WITHIN, "a turn", turn(&mut ours)).await;
            let first = first.map_err(|error| format!("{load}, on Spine: {error}"))?;
            let second = within(TURN_WITHIN, "a turn", turn(&mut theirs)).await;
            let second = second.map_err(|error| format!("{load}, on {peer}: {error}"))?;
            self.add_pair(load, peer, [first, second]);
        }
        Ok(())
    }

    /// Measures one pair. Each side gets a new cluster, which exists only during its turn.
    async fn long_pair(
        &mut self,
        load: &str,
        size: fn(&Plan) -> usize,
        turn: impl AsyncFn(&mut Cluster, &Plan) -> BenchResult<Vec<Figure>>,
    ) -> BenchResult {
        let on = async |program: &Program| {
            let mut cluster = self.cluster(program).await?;
            let figures = within(LONG_TURN_WITHIN, "a turn", turn(&mut cluster, self.plan)).await;
            Ok(figures.map_err(|error| format!("on {program}: {error}"))?)
        };
        let Options { spine, etcd, .. } = self.options;
        let pair = if self.plan.is_measurement {
            [on(spine).await?, on(etcd).await?]
        } else {
            both([spine, etcd], on).await?
        };
        self.has_full_size =
            size(self.plan) == size(&Plan::WHOLE) && self.plan.kept_alive == Plan::WHOLE.kept_alive;
        self.add_pair(&format!("{} {load}", size(self.plan)), ETCD, pair);
        Ok(())
    }

    /// Records a pair. Both turns have the same figures in the same order.
    fn add_pair(&mut self, load: &str, peer: &str, [ours, theirs]: [Vec<Figure>; 2]) {
        for (at, (Figure { mut label, value }, other)) in ours.into_iter().zip(theirs).enumerate() {
            label.name = format!("{}: {}", full_name(load, peer), label.name);
            let pair = [value, other.value];
            if at == 0 {
                let values = pair.map(|value| value.map_or("-".into(), rounded));
                println!("  {}, {}: {}", label.name, label.unit, values.join(" : "));
            }
            self.rows.push(Row {
                label,
                column: self.column,
                peer: peer.into(),
                has_full_size: self.has_full_size,
                pairs: vec![pair],
            });
        }
    }
}

fn full_name(load: &str, peer: &str) -> String {
    if peer == ETCD { load.into() } else { format!("{load}, beside {peer}") }
}

/// Prepares both sides at the same time.
async fn both<S, T>(
    [ours, theirs]: [S; 2],
    prepare: impl AsyncFn(S) -> BenchResult<T>,
) -> BenchResult<[T; 2]> {
    let limited = |side| within(TURN_WITHIN, "a preparation", Box::pin(prepare(side)));
    Ok(tokio::try_join!(limited(ours), limited(theirs))?.into())
}
