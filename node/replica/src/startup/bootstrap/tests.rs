use super::*;
use crate::startup::lineage::Lineage;

const LIST: &str = "a=h:1,b=h:2,c=h:3";

fn list(text: &str) -> Founders {
    let peers = text.split(',').map(|entry| {
        let (name, address) = entry.split_once('=').unwrap();
        Peer { name: name.to_owned(), address: address.to_owned() }
    });
    Founders::of(peers).unwrap()
}

/// Empty server `name`, whose directory has the node id `node`.
fn server(name: &str, node: u64) -> EmptyServer {
    EmptyServer { name: name.to_owned(), node, founders: list(LIST), bootstrap: None }
}

/// Bootstrap in which a, b and c have these node ids.
fn bootstrap(cluster: u128, nodes: [u64; 3]) -> ClusterBootstrap {
    ClusterBootstrap {
        cluster: ClusterId(cluster),
        members: nodes.into_iter().zip(list(LIST).peers()).collect(),
        rules: 2,
    }
}

fn introduction(me: &EmptyServer) -> Introduction {
    Introduction {
        name: me.name.clone(),
        node: me.node,
        address: String::new(),
        founders: me.founders.clone(),
        bootstrap: me.bootstrap.clone(),
        roster: None,
        lineage: Lineage::default(),
        rules: 2,
    }
}

fn round(me: &EmptyServer, others: &[EmptyServer]) -> BootstrapStep {
    let answers = others.iter().map(|other| (other.name.clone(), Ok(introduction(other))));
    next_step(me, &answers.collect())
}

fn refusal(step: BootstrapStep) -> StartRefusal {
    match step {
        BootstrapStep::Refuse(refusal) => refusal,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_first_by_name_decides_once_all_are_there_and_the_others_wait_for_it() {
    let [a, b, c] = [server("a", 11), server("b", 12), server("c", 13)];
    let members = bootstrap(1, [11, 12, 13]).members;
    assert_eq!(round(&a, &[b.clone(), c.clone()]), BootstrapStep::Decide(members));
    let first = Peer { name: "a".to_owned(), address: "h:1".to_owned() };
    assert_eq!(round(&b, &[a.clone(), c.clone()]), BootstrapStep::WaitForDecision(first.clone()));
    assert_eq!(round(&c, &[a, b]), BootstrapStep::WaitForDecision(first));
}

#[test]
fn a_cluster_begins_with_the_rules_that_all_founders_know() {
    let answers = |rules: [u32; 2]| {
        let answer = |rules| Ok(Introduction { rules, ..introduction(&server("b", 12)) });
        let names = ["b", "c"].map(str::to_owned);
        names.into_iter().zip(rules.map(answer)).collect()
    };
    assert_eq!(common_rules(&answers([RULES_KNOWN + 1, RULES_KNOWN])), RULES_KNOWN);
    assert_eq!(common_rules(&answers([RULES_KNOWN, 1])), 1);
}

#[test]
fn missing_founders_are_named() {
    let [a, b] = [server("a", 11), server("b", 12)];
    let mut answers = BTreeMap::from([
        ("b".to_owned(), Ok(introduction(&b))),
        ("c".to_owned(), Err("connection refused".to_owned())),
    ]);
    let BootstrapStep::WaitForServers(missing) = next_step(&a, &answers) else { panic!("c is missing") };
    assert_eq!(list_missing(&missing), "c at h:3 (connection refused)");
    // A response of another server at the address doesn't count.
    answers.insert("c".to_owned(), Ok(introduction(&b)));
    let BootstrapStep::WaitForServers(missing) = next_step(&a, &answers) else { panic!("c is missing") };
    assert_eq!(list_missing(&missing), "c at h:3 (the server there is b)");
    assert!(
        matches!(next_step(&a, &BTreeMap::new()), BootstrapStep::WaitForServers(missing) if missing.len() == 2)
    );
}

#[test]
fn a_single_founder_needs_no_other_server() {
    let alone = EmptyServer { founders: list("a=h:1"), ..server("a", 11) };
    let BootstrapStep::Decide(members) = round(&alone, &[]) else { panic!("nobody is missing") };
    assert_eq!(members.into_keys().collect::<Vec<_>>(), [11]);
}

#[test]
fn a_founder_takes_the_identity_that_its_directory_was_given() {
    let bootstrap = bootstrap(1, [11, 12, 13]);
    let a = EmptyServer { bootstrap: Some(bootstrap.clone()), ..server("a", 11) };
    // The response of one member is enough, whoever else responds.
    assert_eq!(round(&server("b", 12), std::slice::from_ref(&a)), BootstrapStep::Adopt(bootstrap.clone()));
    assert_eq!(round(&server("c", 13), &[a, server("b", 12)]), BootstrapStep::Adopt(bootstrap));
}

#[test]
fn a_stored_bootstrap_is_adopted_again_after_a_crash() {
    let bootstrap = bootstrap(1, [11, 12, 13]);
    // Neither the server that decided nor one that adopted the bootstrap needs the others to continue.
    for (name, node) in [("a", 11), ("b", 12)] {
        let me = EmptyServer { bootstrap: Some(bootstrap.clone()), ..server(name, node) };
        assert_eq!(next_step(&me, &BTreeMap::new()), BootstrapStep::Adopt(bootstrap.clone()));
    }
    assert!(bootstrap.is_first(11) && !bootstrap.is_first(12) && !bootstrap.is_first(99));
    assert_eq!(bootstrap.identity(12).unwrap().node, 12);
    assert_eq!(bootstrap.identity(99), None);
}

#[test]
fn a_wiped_founder_is_refused_even_the_one_who_decided() {
    let bootstrap = bootstrap(1, [11, 12, 13]);
    let b = EmptyServer { bootstrap: Some(bootstrap.clone()), ..server("b", 12) };
    for (name, founded) in [("a", 11), ("c", 13)] {
        let refused = refusal(round(&server(name, 99), std::slice::from_ref(&b)));
        assert_eq!(
            refused,
            StartRefusal::Wiped { name: name.to_owned(), cluster: ClusterId(1), founded, own: 99 }
        );
        assert!(refused.to_string().contains("spine join"), "{refused}");
    }
}

#[test]
fn all_wiped_but_one_never_found_a_second_cluster() {
    // Only b still knows the cluster. a and c restart with empty directories and reach each other before they
    // reach b.
    let c = server("c", 98);
    let a = server("a", 99);
    assert!(matches!(round(&a, std::slice::from_ref(&c)), BootstrapStep::WaitForServers(_)));
    let b = EmptyServer { bootstrap: Some(bootstrap(1, [11, 12, 13])), ..server("b", 12) };
    assert!(matches!(refusal(round(&a, &[b, c])), StartRefusal::Wiped { .. }));
}

#[test]
fn lists_that_differ_are_refused_with_both() {
    let other = EmptyServer { founders: list("a=h:1,b=h:2,c=h:4"), ..server("c", 13) };
    let refused = refusal(round(&server("a", 11), std::slice::from_ref(&other))).to_string();
    assert!(refused.contains(LIST) && refused.contains("c=h:4"), "{refused}");
    // A fourth server with its own list is refused in the same way.
    let fourth = EmptyServer { founders: list("a=h:1,b=h:2,c=h:3,d=h:4"), ..server("d", 14) };
    let refused = refusal(round(&fourth, &[server("a", 11)]));
    assert!(matches!(refused, StartRefusal::ListsDiffer { .. }));
    // After the three have created the cluster, it is refused because it isn't a member.
    let a = EmptyServer { bootstrap: Some(bootstrap(1, [11, 12, 13])), ..server("a", 11) };
    let refused = refusal(round(&fourth, &[a])).to_string();
    assert!(refused.contains(LIST) && refused.contains("without this server"), "{refused}");
}

#[test]
fn a_stored_bootstrap_refuses_another_list() {
    let me = EmptyServer {
        founders: list("a=h:1,b=h:2"),
        bootstrap: Some(bootstrap(1, [11, 12, 13])),
        ..server("a", 11)
    };
    assert!(matches!(refusal(round(&me, &[])), StartRefusal::AgreedOtherwise { .. }));
}

#[test]
fn two_clusters_in_one_list_are_refused() {
    let [b, c] = [("b", 12, 1), ("c", 13, 2)].map(|(name, node, cluster)| EmptyServer {
        bootstrap: Some(bootstrap(cluster, [11, 12, 13])),
        ..server(name, node)
    });
    let refused = refusal(round(&server("a", 11), &[b.clone(), c.clone()]));
    assert!(matches!(refused, StartRefusal::TwoClusters { .. }));
    assert!(matches!(refusal(round(&b, &[c])), StartRefusal::TwoClusters { .. }));
}

#[test]
fn copies_of_a_directory_are_refused() {
    let refused = refusal(round(&server("a", 11), &[server("b", 11)]));
    assert!(matches!(refused, StartRefusal::SameDirectory { node: 11, .. }));
    let a = EmptyServer { bootstrap: Some(bootstrap(1, [11, 12, 13])), ..server("a", 11) };
    let refused = refusal(round(&server("b", 11), &[a]));
    assert!(matches!(refused, StartRefusal::Renamed { .. }));
}

/// Three servers start, respond, crash and lose their disks in random order. Each must take only one
/// identity, all in one cluster, and only on the directory that the node id was created for.
#[test]
fn random_crashes_and_lost_disks_never_create_two_clusters() {
    for seed in 0..2_000 {
        BootstrapSimulation::new(seed).run();
    }
}

/// Simulated servers with their disks, and all identities that were ever taken.
struct BootstrapSimulation {
    random_state: u64,
    disks: [EmptyServer; 3],
    next_id: u64,
    next_cluster: u128,
    /// Identities taken: cluster, node id and name.
    taken: BTreeSet<(u128, u64, String)>,
}

impl BootstrapSimulation {
    fn new(seed: u64) -> Self {
        Self {
            random_state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            disks: [server("a", 1), server("b", 2), server("c", 3)],
            next_id: 10,
            next_cluster: 1,
            taken: BTreeSet::new(),
        }
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random_state ^= self.random_state << 13;
        self.random_state ^= self.random_state >> 7;
        self.random_state ^= self.random_state << 17;
        self.random_state % below
    }

    fn run(mut self) {
        for _ in 0..40 {
            let who = usize::try_from(self.draw(3)).unwrap();
            match self.draw(10) {
                // The server loses its disk and restarts with an empty one.
                0 => {
                    self.next_id += 1;
                    self.disks[who] = server(&self.disks[who].name.clone(), self.next_id);
                }
                _ => self.round(who),
            }
            self.check();
        }
    }

    /// Runs one round of a server. Some servers don't respond, and a response may be older than the disk is
    /// now.
    fn round(&mut self, who: usize) {
        let me = self.disks[who].clone();
        let mut answers = BTreeMap::new();
        for other in 0..3 {
            if other != who && self.draw(4) != 0 {
                let other = &self.disks[other];
                answers.insert(other.name.clone(), Ok(introduction(other)));
            }
        }
        // A server may lose its disk while the responses are in transit.
        if self.draw(12) == 0 {
            let lost = usize::try_from(self.draw(3)).unwrap();
            if lost != who {
                self.next_id += 1;
                self.disks[lost] = server(&self.disks[lost].name.clone(), self.next_id);
            }
        }
        let bootstrap = match next_step(&me, &answers) {
            BootstrapStep::WaitForServers(_)
            | BootstrapStep::WaitForDecision(_)
            | BootstrapStep::Refuse(_) => return,
            BootstrapStep::Decide(members) => {
                self.next_cluster += 1;
                ClusterBootstrap { cluster: ClusterId(self.next_cluster), members, rules: 2 }
            }
            BootstrapStep::Adopt(bootstrap) => bootstrap,
        };
        // A crash before the bootstrap is durable changes nothing.
        if self.draw(8) == 0 {
            return;
        }
        assert_eq!(bootstrap.members[&me.node].name, me.name);
        self.taken.insert((bootstrap.cluster.0, me.node, me.name.clone()));
        self.disks[who].bootstrap = Some(bootstrap);
    }

    /// Checks that all disks know the same cluster, and that each name in a cluster has only one directory.
    fn check(&self) {
        let known = self.disks.iter().filter_map(|disk| disk.bootstrap.as_ref());
        let clusters: BTreeSet<_> = known.map(|bootstrap| bootstrap.cluster.0).collect();
        assert!(clusters.len() <= 1, "{clusters:?}");
        let mut directories = BTreeMap::new();
        for (cluster, node, name) in &self.taken {
            let directory = directories.entry((cluster, name)).or_insert(node);
            assert_eq!(directory, &node, "{name} of cluster {cluster}");
        }
    }
}
