//! Loads of etcd's own tool `benchmark`. It has Go's client, which takes more of the machine than our generator.

use std::path::Path;

use spine_tests::cluster::SERVERS;
use tokio::process::Command;

use super::{NAME, calls::KeySet, cluster::Cluster};
use crate::{
    BenchResult,
    paired::{
        ensure,
        figure::{Figure, Target},
        float,
        loads::{VALUE_BYTES, load_name},
        step::{Step, both},
    },
};

const READ: KeySet = KeySet("tool");

/// One run of the tool.
struct Load {
    name: &'static str,
    arguments: String,
    /// Each has a connection of its own. A single one uses the leader.
    clients: usize,
    requests: usize,
    throughput: Option<Target>,
}

pub(crate) async fn measure(step: &mut Step<'_>) -> BenchResult {
    let Some(tool) = step.options.etcd_tool.as_deref() else {
        println!("  not measured; name its binary in ETCD_BENCHMARK_BIN");
        return Ok(());
    };
    let (clusters, plan) = (Cluster::pair(step).await?, step.plan);
    let logins = both(clusters.each_ref(), async |cluster| {
        cluster.fill(1, READ, 0..1).await?;
        cluster.tool_login().await
    })
    .await?;
    let put = format!("put --key-space-size 100000 --sequential-keys --val-size {VALUE_BYTES}");
    let read = format!("range {}", String::from_utf8_lossy(&READ.key(0)));
    let twice = Some(Target::MedianRatio(2.0));
    let loads = [
        Load { name: "put", arguments: put.clone(), clients: 1, requests: 1_000, throughput: None },
        Load { name: "put", arguments: put, clients: 100, requests: 15_000, throughput: twice },
        Load {
            name: "linearizable range",
            arguments: read,
            clients: 100,
            requests: 30_000,
            throughput: twice,
        },
    ];
    for load in loads {
        let name = format!("etcd's tool: {}", load_name(load.name, load.clients));
        let load =
            Load { clients: plan.clients(load.clients), requests: plan.clients(load.requests), ..load };
        let sides = [0, 1].map(|side| (&clusters[side], &logins[side]));
        step.alternate(&name, NAME, sides, async |(cluster, login)| load.run(tool, cluster, login).await)
            .await?;
    }
    Ok(())
}

impl Load {
    async fn run(&self, tool: &Path, cluster: &Cluster, login: &[String]) -> BenchResult<Vec<Figure>> {
        let (processes, scheme) = (&cluster.processes, if login.is_empty() { "http" } else { "https" });
        let servers = (cluster.leader().await?..).take(self.clients.min(SERVERS));
        let endpoints: Vec<_> = servers.map(|at| format!("{scheme}://{}", processes.address(at))).collect();
        let counts = format!("--clients {0} --conns {0} --total {1}", self.clients, self.requests);
        let mut command = Command::new(tool);
        command.args(self.arguments.split(' ').chain(counts.split(' '))).args(login);
        command.args(["--precise", "--endpoints", &endpoints.join(",")]);

        let before = processes.cpu_seconds()?;
        let output = command.kill_on_drop(true).output().await?;
        ensure(output.status.success(), || {
            format!("the tool has failed: {}", String::from_utf8_lossy(&output.stderr))
        })?;
        let report = String::from_utf8(output.stdout)?;
        processes.await_idle().await;
        let cpu = (processes.cpu_seconds()? - before) / float(self.requests);
        ensure(!report.contains("Error distribution"), || format!("requests have failed: {report}"))?;
        Ok(vec![
            Figure::rate("throughput", number_after(&report, "Requests/sec:")?).target(self.throughput),
            Figure::cost("p50", "ms", number_after(&report, "50% in")? * 1e3),
            Figure::cost("server CPU", "us/op", cpu * 1e6),
        ])
    }
}

fn number_after(report: &str, label: &str) -> BenchResult<f64> {
    let word = report.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(word.ok_or_else(|| format!("the tool's report lacks {label:?}: {report}"))?.parse()?)
}
