//! After random changes, holds, changed rights, restores and reconnects, each copy equals the server's answer.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use spine_core::{
    CheckId, Command, Deregister, Endpoint, GovernanceChange, InstanceId, NodeName, Scope, State, Status,
    Target, Ttl, WallTime,
    access::{
        Access::{Read, Write},
        Mode,
        Resource::{Node, Service},
    },
};
use spine_fixtures::disk::Rng;
use spine_proto::v1::{self, check_definition::Kind};

use super::{
    client::{Client, Rows, key_of, subscription},
    cluster::{Cluster, enlarged, instance, report},
};

const SERVICES: [&str; 5] = ["web", "web-api", "big", "mass", "missing"];
const NODES: [&str; 4] = ["a1", "a2", "b1", "b2"];
const SECRETS: [&str; 3] = ["", "t1", "t2"];
const SELECTORS: [&str; 7] = ["web", "WEB-api", "big", "mass", "missing", "We*", "*"];

struct Play {
    rng: Rng,
    cluster: Cluster,
    client: Client,
    /// Server of the client.
    server: usize,
    saved: State,
    /// Situations that the copies were compared in.
    seen: BTreeSet<&'static str>,
}

/// Each subscription: its id, its selector and its secret.
fn wanted() -> impl Iterator<Item = (u64, &'static str, &'static str)> {
    let pairs = SELECTORS.into_iter().flat_map(|selector| SECRETS.map(|secret| (selector, secret)));
    pairs.zip(1..).map(|((selector, secret), id)| (id, selector, secret))
}

fn subscriptions() -> Vec<v1::Subscription> {
    wanted().map(|(id, selector, secret)| subscription(id, selector, secret)).collect()
}

/// Rows without the fields that change without an index.
fn comparable<'a>(rows: impl IntoIterator<Item = &'a Endpoint>) -> Rows {
    let mut rows: Rows = rows.into_iter().map(|row| (key_of(row), row.clone())).collect();
    for row in rows.values_mut() {
        Arc::make_mut(&mut row.instance).content = 0;
        for check in row.checks.iter_mut().map(Arc::make_mut) {
            (check.output, check.critical_since) = ("".into(), None);
        }
    }
    rows
}

impl Play {
    async fn new(seed: u64) -> Self {
        let cluster = Cluster::new();
        let client = Client::open(&cluster.servers[0]).await;
        client.subscribe(subscriptions());
        let mut play = Self {
            rng: Rng::new(seed),
            saved: cluster.state(),
            cluster,
            client,
            server: 0,
            seen: BTreeSet::new(),
        };
        for secret in ["t1", "t2"] {
            play.change_policy(secret);
            play.cluster.set_token(secret, None);
        }
        for number in 0..12 {
            play.cluster
                .register(enlarged(instance(NODES[number % 4], &format!("big{number}"), "big")))
                .await;
        }
        play
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.rng.below(items.len() as u64)).unwrap()]
    }

    fn change_policy(&mut self, name: &str) {
        let nodes = (self.pick(&[Read, Read, Write]), Node, self.pick(&["", "", "a", "b1"]));
        let services = (self.pick(&[Read, Write]), Service, self.pick(&["", "", "web", "W"]));
        self.cluster.set_policy(name, &[nodes, services]);
    }

    async fn register(&mut self, node: &str, id: &str) {
        let mut request = instance(node, id, self.pick(&["web", "web", "Web", "web-api"]));
        request.node_definition.as_mut().unwrap().address =
            self.pick(&["192.0.2.1", "192.0.2.1", "192.0.2.2"]).into();
        request.service.as_mut().unwrap().port = self.pick(&[80, 81]);
        let check = &mut request.checks[0];
        check.set_status(self.pick(&[v1::Status::Passing, v1::Status::Warning, v1::Status::Critical]));
        match self.rng.below(6) {
            0 => (check.id, check.judges_node) = ("c-node".into(), true),
            // It moves between instances, and to the node.
            1 => (check.id, check.judges_node) = ("c-moving".into(), self.rng.one_in(3)),
            2 => {
                let probe = v1::HttpProbe {
                    url: "http://192.0.2.1/".into(),
                    body: "secret".into(),
                    ..Default::default()
                };
                check.kind = Some(Kind::Http(probe));
            }
            _ => {}
        }
        self.cluster.register(request).await;
    }

    async fn act(&mut self) {
        let (node, id, token) = (self.pick(&NODES), self.pick(&["i1", "i2", "i3"]), self.pick(&["t1", "t2"]));
        let status = self.pick(&[Status::Passing, Status::Warning, Status::Critical]);
        let deregister = |target| {
            Command::Deregister(Deregister {
                node: NodeName::parse(node).unwrap(),
                target,
                scope: Scope::Node,
            })
        };
        let number = usize::try_from(self.rng.below(24)).unwrap();
        match self.rng.below(40) {
            0..8 => self.register(node, id).await,
            8..11 => {
                let (check, output) = (self.pick(&[id, id, "node"]), self.pick(&["", "load"]));
                self.cluster.apply(report(node, check, status, output));
            }
            11..15 => {
                self.cluster.apply(report(NODES[number % 4], &format!("big{}", number % 12), status, ""));
            }
            15..17 => self.cluster.apply(deregister(Target::Instance(InstanceId::parse(id).unwrap()))),
            17 => self.cluster.apply(deregister(Target::Check(CheckId::parse("c-node").unwrap()))),
            18 if self.rng.one_in(3) => self.cluster.apply(deregister(Target::Node)),
            18 => self.cluster.apply(Command::HoldRelease),
            19 => {
                for number in 0..24 {
                    self.cluster.register(instance(NODES[number % 4], &format!("m{number}"), "mass")).await;
                }
                self.cluster.advance(Ttl::seconds(11));
            }
            20..23 => self.cluster.apply(report(NODES[number % 4], &format!("m{number}"), status, "")),
            23 => {
                let by = self.pick(&[6, 6, 400]);
                self.cluster.advance(Ttl::seconds(by));
            }
            24..26 => self.change_policy(token),
            26 => {
                let expires = self.rng.one_in(2).then(|| WallTime(self.cluster.wall().0 + 5_000));
                self.cluster.govern(GovernanceChange::RemoveToken(token.into()));
                if !self.rng.one_in(4) {
                    self.cluster.set_token(token, expires);
                }
            }
            27..29 => {
                let mode = self.pick(&[Mode::All, Mode::All, Mode::Writes, Mode::Open]);
                self.cluster.set_mode(mode, mode != Mode::Open && self.rng.one_in(6));
            }
            29 if self.rng.one_in(2) => self.saved = self.cluster.state(),
            29 => {
                self.cluster.restore(&self.saved);
                self.seen.insert("restore");
            }
            30..32 => {
                self.server = self.pick(&[0, 1]);
                let server = &self.cluster.servers[self.server];
                let lost = std::mem::replace(&mut self.client, Client::open(server).await);
                self.client = lost.resume(server, subscriptions()).await;
            }
            32..37 => {
                // A slow reader stops anywhere, also within a list.
                for _ in 0..self.pick(&[1, 3, 10, 30]) {
                    self.client.news(Duration::from_millis(20)).await;
                }
            }
            _ => self.compare().await,
        }
    }

    async fn compare(&mut self) {
        self.client.sync().await;
        // A token that was refused may be valid again.
        let ended = std::mem::take(&mut self.client.ended);
        self.client.subscribe(subscriptions().into_iter().filter(|it| ended.contains_key(&it.id)).collect());
        self.client.sync().await;
        let server = &self.cluster.servers[self.server];
        assert!(self.client.beat.has_leader);
        assert_eq!(self.client.beat.index, self.cluster.state().index().0);
        for (id, selector, secret) in wanted() {
            let selector = selector.to_lowercase();
            let prefix = selector.strip_suffix('*');
            for service in
                SERVICES.into_iter().filter(|it| prefix.map_or(*it == selector, |p| it.starts_with(p)))
            {
                let what = format!("{service} by {selector:?} with {secret:?}");
                let answer = server.answer(service, secret);
                assert_eq!(self.client.ended.contains_key(&id), answer.is_err(), "{what}: {answer:?}");
                let Ok(answer) = answer else {
                    self.seen.insert("refusal");
                    continue;
                };
                let copy = self.client.copies.get(&(id, service.to_owned()));
                let rows = comparable(copy.into_iter().flat_map(|(rows, _)| rows.values()));
                assert_eq!(rows, comparable(&answer.value), "{what}");
                if prefix.is_none() || !rows.is_empty() {
                    let last = &copy.unwrap().1;
                    assert_eq!(last.index, answer.index.0, "{what}");
                    assert_eq!(last.restricted, answer.is_restricted && !secret.is_empty(), "{what}");
                }
                let checks = || rows.values().flat_map(|row| &row.checks);
                let is_probe = checks().any(|check| check.definition.kind.as_str() == "http");
                let situations = [
                    ("hold", rows.values().any(|row| row.held)),
                    ("some hidden", answer.is_restricted && !rows.is_empty()),
                    ("secret shown", checks().any(|check| check.may_have_secrets())),
                    ("secret hidden", is_probe && !checks().any(|check| check.may_have_secrets())),
                ];
                self.seen.extend(situations.into_iter().filter(|(_, is_so)| *is_so).map(|(name, _)| name));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_equals_the_answer_of_a_server() {
    let mut seen = BTreeSet::new();
    for seed in 0..10 {
        eprintln!("seed {seed}");
        let mut play = Play::new(seed).await;
        for _ in 0..200 {
            play.act().await;
        }
        play.compare().await;
        seen.extend(play.seen);
    }
    let all = ["hold", "refusal", "restore", "secret hidden", "secret shown", "some hidden"];
    assert_eq!(Vec::from_iter(seen), all);
}
