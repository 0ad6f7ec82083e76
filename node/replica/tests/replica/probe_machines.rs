//! Programs on the servers' machines, and programs whose heartbeats stop. This server is `n1`, and each server has a
//! machine of its own.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use spine_core::{
    CheckDefinition, CheckId, CheckKey, CheckKind, Command, ExistingChecks, InstanceId, MemberStatus, Query,
    Register, Service, ServiceHealth, ServiceName, Status, TcpProbe, Thresholds, Ttl, Weights,
    health::ranking, limits,
};
use spine_registry::{Registry, local::Local};
use spine_replica::probe::Probes;
use tokio::time::{Instant, sleep};

use crate::probe_support::{
    PACE, ScriptedProber, ScriptedServers, lost, member_at, node, propose, start_among, wait,
};

const LOCALHOST: &str = "localhost:9100";

struct Site {
    local: Arc<Local>,
    prober: Arc<ScriptedProber>,
    others: Arc<ScriptedServers>,
    _probes: Probes,
}

impl Site {
    async fn with_servers(count: u64) -> Self {
        let local = Arc::new(Local::new(node("n1")));
        for id in 1..=count {
            member_at(&local, &format!("n{id}"), id, &format!("10.0.0.{id}")).await;
        }
        let (prober, others) = (Arc::default(), Arc::default());
        Self { _probes: start_among(&local, &prober, &others), local, prober, others }
    }

    /// Registers an instance of `web` with a check of `localhost`, which is assigned to `n1`.
    async fn register_checked(&self, server: &str) {
        let servers = ["n1", "n2", "n3"].map(node);
        let mut ids = (0..).map(|number| CheckId::parse(&format!("c{number}")).unwrap());
        let is_own = |id: &CheckId| {
            *ranking(&CheckKey { node: node(server), id: id.clone() }, &servers)[0] == servers[0]
        };
        let mut register = registration(server);
        register.checks.push(CheckDefinition {
            id: ids.find(is_own).unwrap(),
            name: "".into(),
            notes: "".into(),
            service: Some(InstanceId::parse("web").unwrap()),
            status: None,
            output: "".into(),
            kind: CheckKind::Tcp(TcpProbe { address: LOCALHOST.into(), tls: false, pace: PACE }),
            deregister_after: None,
            thresholds: Thresholds::default(),
        });
        propose(&self.local, Command::Register(register.into())).await;
    }

    /// Repeats a registration at `n1` until it is a heartbeat, and lets that lapse.
    async fn stop_heartbeat(&self) {
        self.stop_heartbeats(1).await;
    }

    async fn stop_heartbeats(&self, instances: usize) {
        for pause in [10, 10, 10, 30] {
            for number in 0..instances {
                let mut register = Register { heartbeat: Some(Ttl::seconds(30)), ..registration("n1") };
                register.service.as_mut().unwrap().id = InstanceId::parse(&format!("web{number}")).unwrap();
                propose(&self.local, Command::Register(register.into())).await;
            }
            self.local.advance(Ttl::seconds(pause));
        }
    }

    fn statuses(&self) -> Vec<Status> {
        let endpoints =
            ServiceHealth(ServiceName::parse("web").unwrap()).ask(&self.local.hub().newest()).value;
        endpoints.iter().map(spine_core::Endpoint::status).collect()
    }

    /// Seconds until the instances have these statuses.
    async fn until(&self, statuses: &[Status]) -> u64 {
        let began = Instant::now();
        wait("the statuses", || self.statuses() == statuses).await;
        began.elapsed().as_secs()
    }
}

fn registration(server: &str) -> Register {
    let service = Service {
        id: InstanceId::parse("web").unwrap(),
        name: ServiceName::parse("web").unwrap(),
        kind: "".into(),
        tags: Vec::new(),
        address: "".into(),
        tagged_addresses: [].into(),
        port: 9100,
        socket_path: "".into(),
        meta: [].into(),
        weights: Weights::default(),
        enable_tag_override: false,
    };
    let (service, existing) = (Some(service), ExistingChecks::Keep);
    Register { node: node(server), node_update: None, service, checks: Vec::new(), existing, heartbeat: None }
}

#[tokio::test(start_paused = true)]
async fn localhost_of_another_server_is_probed_there_and_keeps_its_status_for_30_s_without_it() {
    let site = Site::with_servers(3).await;
    site.others.find("n2", Status::Passing);
    site.others.find("n3", Status::Passing);
    site.register_checked("n2").await;
    site.until(&[Status::Passing]).await;

    site.others.find("n2", Status::Critical);
    assert!(site.until(&[Status::Critical]).await <= 10);
    site.others.find("n2", Status::Passing);
    site.until(&[Status::Passing]).await;

    lost(&site.local, "n2", 2, MemberStatus::Failed).await;
    let kept = site.until(&[Status::Critical]).await;
    let least = limits::SERVER_MACHINE_LOST_AFTER.duration().as_secs();
    assert!((least..=least + 11).contains(&kept), "{kept}");
    assert_eq!(site.prober.runs_of(LOCALHOST), 0, "this machine has a program of its own on that port");
    assert!(site.others.asked.lock().iter().all(|(server, _)| server == "n2"));
}

#[tokio::test(start_paused = true)]
async fn a_failure_on_localhost_gets_no_second_opinion() {
    let site = Site::with_servers(3).await;
    site.others.find("n2", Status::Passing);
    site.others.find("n3", Status::Passing);
    site.register_checked("n1").await;
    site.until(&[Status::Passing]).await;
    site.prober.say(LOCALHOST, Status::Critical, "refused");
    assert!(site.until(&[Status::Critical]).await <= 10);
    assert!(site.others.asked.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn instances_leave_with_the_machine_of_their_server_but_not_with_its_process() {
    let site = Site::with_servers(3).await;
    for server in ["n2", "n3"] {
        propose(&site.local, Command::Register(registration(server).into())).await;
    }
    lost(&site.local, "n3", 3, MemberStatus::Failed).await;
    sleep(Duration::from_mins(5)).await;
    assert_eq!(site.statuses(), [Status::Passing; 2]);

    site.others.are_silent.store(true, Ordering::SeqCst);
    let took = site.until(&[Status::Passing, Status::Critical]).await;
    assert!((5..=6).contains(&took), "{took}");
    site.others.are_silent.store(false, Ordering::SeqCst);
    assert!(site.until(&[Status::Passing; 2]).await <= 2);
}

#[tokio::test(start_paused = true)]
async fn a_stopped_heartbeat_removes_an_instance_whose_port_is_closed() {
    let site = Site::with_servers(1).await;
    site.prober.say("10.0.0.1:9100", Status::Critical, "refused");
    site.stop_heartbeat().await;
    assert_eq!(site.until(&[]).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_silent_port_is_tried_twice() {
    let site = Site::with_servers(1).await;
    site.prober.say("10.0.0.1:9100", Status::Critical, "No response");
    site.stop_heartbeat().await;
    site.until(&[]).await;
    assert_eq!(site.prober.runs_of("10.0.0.1:9100"), 2);
}

#[tokio::test(start_paused = true)]
async fn an_open_port_keeps_an_instance_until_it_has_been_closed_for_about_the_ttl() {
    let site = Site::with_servers(1).await;
    site.stop_heartbeat().await;
    sleep(Duration::from_mins(5)).await;
    assert!((29..=31).contains(&site.prober.runs_of("10.0.0.1:9100")));

    site.prober.say("10.0.0.1:9100", Status::Critical, "refused");
    let took = site.until(&[]).await;
    assert!((20..=31).contains(&took), "{took}");
}

#[tokio::test(start_paused = true)]
async fn silence_is_borne_for_the_time_of_a_hold_if_the_port_was_open() {
    let site = Site::with_servers(1).await;
    site.stop_heartbeat().await;
    sleep(Duration::from_mins(1)).await;
    site.prober.say("10.0.0.1:9100", Status::Critical, "No response");
    let took = site.until(&[]).await;
    assert!((590..=611).contains(&took), "{took}");
}

#[tokio::test(start_paused = true)]
async fn the_silence_of_many_heartbeats_empties_no_service_that_has_no_other_instance() {
    for (has_other, seconds) in [(false, 600..=611), (true, 0..=1)] {
        let site = Site::with_servers(1).await;
        site.prober.say("10.0.0.1:9100", Status::Critical, "No response");
        if has_other {
            propose(&site.local, Command::Register(registration("n1").into())).await;
        }
        site.stop_heartbeats(20).await;
        let took = site.until(&vec![Status::Passing; usize::from(has_other)]).await;
        assert!(seconds.contains(&took), "{has_other}: {took}");
    }
}
