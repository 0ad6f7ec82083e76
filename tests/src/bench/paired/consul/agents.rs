//! DNS at the agent of a host, which is where programs ask.

use futures::future::try_join_all;
use spine_tests::{cluster::SERVERS, spine_process::free_address};

use super::{NAME, calls::Instance, cluster::Cluster, dns::Resolver, reads::CLIENTS};
use crate::{
    BenchResult,
    paired::{
        figure::Figure,
        float,
        loads::load_name,
        step::{Step, both},
        turn::{self, Clients, Targets},
    },
    secure::Keys,
};

/// Services for which the programs of the host ask, and the instances of each.
const SERVICES: usize = 20;
const INSTANCES: usize = 10;

pub(crate) async fn dns(step: &mut Step<'_>) -> BenchResult {
    // Spine's agent has a copy of the services only over TLS.
    let (plan, place) = (step.plan, tempfile::tempdir()?);
    let keys = Keys::create(place.path())?;
    let tls = keys.options(&[("--tls-cert", "server.pem"), ("--tls-key", "server.key")]);
    let clusters = both(step.programs(), async |program| {
        let https = [(); SERVERS].map(|()| free_address());
        let of_server = |at: usize| [&tls[..], &[format!("--https-addr={}", https[at])]].concat();
        let join = https.map(|address| format!("https://{address}")).join(",");
        let of_agent = [format!("--join={join}"), format!("--tls-ca={}", keys.path("ca.pem"))];
        let mut cluster = Cluster::start_with(step, program, SERVERS, of_server).await?;
        let writers = cluster.connections(0..plan.clients(CLIENTS)).await?;
        let registrations = turn::each_once(writers, 0..SERVICES * INSTANCES, async |connection, number| {
            Instance { service: number % SERVICES, node: number / SERVICES, version: 0 }
                .register(connection)
                .await
        });
        registrations.await?;
        let agent = cluster.add_agent(program, &of_agent).await?;
        Ok((cluster.processes, agent))
    })
    .await?;
    let sides = both(clusters.each_ref(), async |(processes, agent)| {
        let resolvers = (0..plan.clients(CLIENTS)).map(|_| Resolver::open(*agent));
        Ok((processes, Clients::new(processes, try_join_all(resolvers).await?)))
    })
    .await?;
    let name = load_name("DNS query at an agent", CLIENTS);
    step.alternate(&name, NAME, sides, async |(processes, clients)| {
        let (before, asked) = (processes.usage(SERVERS)?.cpu_seconds, std::cell::Cell::new(0));
        let ask = async |resolver: &mut Resolver, number: usize| {
            asked.set(asked.get() + 1);
            resolver.ask(&format!("service-{}", number % SERVICES), number).await
        };
        let mut figures = clients.turn(plan.turn, Targets::throughput(5.0), ask).await?;
        let seconds = processes.usage(SERVERS)?.cpu_seconds - before;
        figures.push(Figure::cost("agent's part of server CPU", "us/op", seconds * 1e6 / float(asked.get())));
        Ok(figures)
    })
    .await
}
