//! Tests the checkers: errors are planted in valid histories, and the checkers must find every one.
//!
//! The histories come from simulated clients of a registry without errors ([`good`]). So operations overlap,
//! fail and lose their responses as in a real run. An error is planted only where it certainly breaks a
//! promise. A checker fails the self-test if it misses an error, or if it reports one in a valid history.

mod append;
mod backup;
mod etcd;
mod etcd_options;
mod good;
mod hosts;
mod lease;
mod lock;
mod mesh;
mod mirror;
mod outage;
mod plant_cluster;
mod plant_keys;
mod plant_watch;
mod revocation;
mod script;
mod secrets;
mod simulate;
mod store;
mod tenants;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use rand::{SeedableRng, rngs::StdRng};

use crate::{
    checker::{self, CheckContext, Findings, register::by_order},
    clock::Micros,
    fault::Fault,
    history::{History, Workload},
};

/// Histories in which each error is planted.
const SEEDS: u64 = 20;
/// Most seeds that are tried for one error. Some histories have no position for it.
const TRIES_MAX: u64 = 400;

/// Function that plants an error, if the history has a position for it.
type PlantError = fn(&mut History, &mut StdRng) -> Option<()>;

/// Checker with the errors that it must find.
struct CheckerTest {
    name: &'static str,
    good: fn(u64) -> History,
    check: fn(&History) -> Findings,
    errors: &'static [(&'static str, PlantError)],
}

/// Result of a checker for one error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trial {
    /// The checker.
    pub checker: &'static str,
    /// The planted error; `None`: the histories were valid.
    pub error: Option<&'static str>,
    /// Number of histories that were checked.
    pub planted: u64,
    /// Number of them in which the checker found something.
    pub found: u64,
    /// Rules that the checker reported as broken.
    pub rules: BTreeSet<&'static str>,
}

impl Trial {
    /// Returns whether the checker did what it must: it found the error in every history, or nothing in valid
    /// ones.
    pub fn passed(&self) -> bool {
        match self.error {
            Some(_) => self.planted == SEEDS && self.found == self.planted,
            None => self.found == 0,
        }
    }
}

/// Tests every checker with every error.
pub fn run(seed: u64) -> Vec<Trial> {
    CHECKER_TESTS
        .iter()
        .chain(etcd::CHECKER_TESTS)
        .chain(etcd_options::CHECKER_TESTS)
        .flat_map(|subject| subject.trials(seed))
        .collect()
}

/// Formats the results as a table.
pub fn table(trials: &[Trial]) -> String {
    let mut table =
        format!("{:<12} {:<28} {:>7} {:>5}  rules\n", "checker", "planted error", "planted", "found");
    for trial in trials {
        let rules: Vec<_> = trial.rules.iter().copied().collect();
        let verdict = if trial.passed() { "" } else { "  FAIL" };
        let _ = writeln!(
            table,
            "{:<12} {:<28} {:>7} {:>5}  {}{verdict}",
            trial.checker,
            trial.error.unwrap_or("(none)"),
            trial.planted,
            trial.found,
            rules.join(", ")
        );
    }
    table
}

impl CheckerTest {
    fn trials(&self, seed: u64) -> Vec<Trial> {
        let mut trials = vec![self.trial(seed, None)];
        let errors = self.errors.iter();
        trials.extend(errors.map(|error| self.trial(seed, Some(*error))));
        trials
    }

    fn trial(&self, seed: u64, error: Option<(&'static str, PlantError)>) -> Trial {
        let mut trial = Trial {
            checker: self.name,
            error: error.map(|(name, _)| name),
            planted: 0,
            found: 0,
            rules: BTreeSet::new(),
        };
        for seed in seed..seed + TRIES_MAX {
            if trial.planted == SEEDS {
                break;
            }
            let mut history = (self.good)(seed);
            if let Some((_, plant)) = error
                && plant(&mut history, &mut StdRng::seed_from_u64(seed)).is_none()
            {
                continue;
            }
            trial.planted += 1;
            let findings = (self.check)(&history);
            trial.found += u64::from(!findings.is_clean());
            trial.rules.extend(findings.violations.iter().map(|violation| violation.rule));
            trial.rules.extend((!findings.undecided.is_empty()).then_some("undecided"));
            trial.rules.extend((!findings.void.is_empty()).then_some("void"));
        }
        trial
    }
}

const CHECKER_TESTS: &[CheckerTest] = &[
    CheckerTest {
        name: "order",
        good: good::register,
        check: by_order,
        errors: &[
            ("stale read", plant_keys::stale_read),
            ("read of the future", plant_keys::read_of_the_future),
            ("phantom value", plant_keys::phantom_value),
            ("effect of a failed write", plant_keys::effect_of_a_failed_write),
            ("dropped write", plant_keys::dropped_write),
            ("write applied twice", plant_keys::write_applied_twice),
            ("swapped reads", plant_keys::swapped_reads),
            ("indexes swapped", plant_keys::indexes_swapped),
            ("index assigned twice", plant_keys::index_given_twice),
            ("read index falls", plant_keys::read_index_falls),
        ],
    },
    CheckerTest {
        name: "order",
        good: good::register_stated,
        check: by_order,
        errors: &[
            ("lost update", plant_keys::lost_update),
            ("refused update", plant_keys::refused_update),
            ("wrong count of a deletion", plant_keys::wrong_count_of_a_deletion),
        ],
    },
    CheckerTest {
        name: "black box",
        good: good::register,
        check: black_box,
        errors: &[
            ("stale read", plant_keys::stale_read),
            ("read of the future", plant_keys::read_of_the_future),
            ("phantom value", plant_keys::phantom_value),
            ("effect of a failed write", plant_keys::effect_of_a_failed_write),
            ("dropped write", plant_keys::dropped_write),
            ("write applied twice", plant_keys::write_applied_twice),
            ("swapped reads", plant_keys::swapped_reads),
            ("lost update", plant_keys::lost_update),
        ],
    },
    CheckerTest {
        name: "set",
        good: good::set,
        check: checker::set::check,
        errors: &[
            ("lost everywhere", plant_keys::lost_everywhere),
            ("lost on one node", plant_keys::lost_on_one_node),
            ("phantom member", plant_keys::phantom_member),
            ("failed addition seen", plant_keys::failed_addition_seen),
            ("missing for a moment", plant_keys::missing_for_a_moment),
            ("seen and gone", plant_keys::seen_and_gone),
            ("listed twice", plant_keys::listed_twice),
            ("member of the future", plant_keys::member_of_the_future),
        ],
    },
    CheckerTest {
        name: "watch",
        good: good::watch,
        check: watch,
        errors: &[
            ("event dropped", plant_watch::event_dropped),
            ("event sent twice", plant_watch::event_told_twice),
            ("batch sent twice", plant_watch::batch_told_twice),
            ("batch skipped", plant_watch::batch_skipped),
            ("events swapped", plant_watch::events_swapped),
            ("deletion partly sent", plant_watch::deletion_half_told),
            ("old value in an event", plant_watch::value_of_before),
            ("row before missing", plant_watch::row_before_missing),
            ("phantom deletion", plant_watch::phantom_deletion),
            ("progress ahead of events", plant_watch::progress_too_far),
            ("watch stops", plant_watch::watch_stops),
        ],
    },
    CheckerTest {
        name: "blocking",
        good: good::watch,
        check: watch,
        errors: &[
            ("index falls", plant_watch::index_falls),
            ("response without a change", plant_watch::woken_for_nothing),
            ("index behind its rows", plant_watch::index_behind_its_rows),
            ("late response to a change", plant_watch::woken_late),
            ("late response to a deletion", plant_watch::deletion_does_not_wake),
        ],
    },
    CheckerTest {
        name: "catalog",
        good: good::catalog,
        check: catalog,
        errors: &[
            ("dead instance stays", plant_cluster::dead_stays),
            ("healthy instance removed", plant_cluster::living_leaves),
            ("healthy one gone on a server", plant_cluster::living_leaves_one_node),
            ("healthy one never listed", plant_cluster::living_never_comes),
            ("recovered one never listed", plant_cluster::revived_never_comes_back),
            ("removed while healthy", plant_cluster::leaves_too_early),
            ("deregistered and listed", plant_cluster::deregistered_and_shown),
            ("unknown instance listed", plant_cluster::ghost),
        ],
    },
    // These clusters always have a fault, so no time limit ever ends. But healthy instances must stay listed
    // even then.
    CheckerTest {
        name: "catalog",
        good: good::catalog,
        check: catalog_under_faults,
        errors: &[
            ("healthy instance removed", plant_cluster::living_leaves),
            ("removed while healthy", plant_cluster::leaves_too_early),
            ("deregistered and listed", plant_cluster::deregistered_and_shown),
        ],
    },
    CheckerTest {
        name: "outage",
        good: outage::good,
        check: catalog,
        errors: &[
            ("held instance removed", outage::held_leaves),
            ("all held ones removed", outage::all_held_leave),
            ("healthy instance removed", outage::living_leaves),
            ("single dead one stays", outage::dead_alone_stays),
        ],
    },
    CheckerTest {
        name: "append",
        good: append::good,
        check: checker::append::check,
        errors: &[
            ("lost append", append::lost_append),
            ("stale read", append::stale_read),
            ("aborted read (G1a)", append::aborted_read),
            ("part of an append (G1b)", append::part_of_an_append),
            ("writes in two orders (G0)", append::writes_in_two_orders),
            ("circular reads (G1c)", append::circular_reads),
            ("half seen (G-single)", append::half_seen),
            ("write skew (G2)", append::write_skew),
            ("phantom", append::phantom),
            ("appended twice", append::appended_twice),
            ("another order", append::another_order),
            ("own append unseen", append::own_append_unseen),
        ],
    },
    CheckerTest {
        name: "lock",
        good: lock::good,
        check: checker::lock::check,
        errors: &[
            ("two holders", lock::two_holders),
            ("number assigned twice", lock::fence_given_twice),
            ("number falls", lock::fence_falls),
            ("taken though held", lock::taken_though_held),
            ("lock delay ignored", lock::lock_delay_ignored),
            ("holder refused", lock::holder_refused),
            ("late writer accepted", lock::late_writer_accepted),
            ("lock not released", lock::never_free_again),
        ],
    },
    CheckerTest {
        name: "lease",
        good: lease::good,
        check: lease_at_peace,
        errors: &[
            ("ended early", lease::gone_early),
            ("ended late", lease::stays),
            ("renewed after its end", lease::renewed_when_gone),
            ("alive after its end", lease::comes_back),
            ("keys deleted before its end", lease::keys_go_before),
            ("keys partly deleted", lease::a_key_stays),
            ("ends in two revisions", lease::two_revisions),
            ("alive after revocation", lease::lives_on),
        ],
    },
    CheckerTest {
        name: "backup",
        good: backup::good,
        check: checker::backup::check,
        errors: &[
            ("row lost", backup::row_lost),
            ("row from a later index", backup::row_of_later),
            ("deleted row kept", backup::deleted_row_kept),
            ("snapshot too old", backup::too_old),
            ("snapshot of the future", backup::of_the_future),
            ("index falls", backup::index_falls),
            ("revision falls", backup::revision_falls),
            ("index assigned again", backup::number_given_again),
            ("revision assigned again", backup::revision_given_again),
            ("watch continues", backup::watch_goes_on),
            ("not restored", backup::not_restored),
        ],
    },
    CheckerTest {
        name: "revocation",
        good: revocation::good,
        check: checker::revocation::check,
        errors: &[
            ("write accepted", revocation::write_accepted),
            ("late effect", revocation::late_effect),
            ("applied after it", revocation::applied_after),
        ],
    },
    CheckerTest {
        name: "mesh",
        good: mesh::good,
        check: |history| checker::mesh::check(history, CheckContext::faults(&[])),
        errors: &[
            ("request fails", mesh::request_fails),
            ("sidecar stands still", mesh::sidecar_stands_still),
        ],
    },
    lease::WITHOUT_QUORUM,
    mirror::CHECKER_TEST,
    secrets::CHECKER_TEST,
    tenants::CHECKER_TEST,
    CheckerTest {
        name: "hosts",
        good: hosts::good,
        check: hosts::check,
        errors: &[
            ("missing in DNS", hosts::missing_in_dns),
            ("missing while a server hangs", |history, rng| hosts::flip(history, rng, "living", 30..39)),
            ("missing after a restart", |history, rng| hosts::flip(history, rng, "living", 45..50)),
            ("late after a partition", |history, rng| hosts::flip(history, rng, "living", 80..82)),
            ("late after a restore", |history, rng| hosts::flip(history, rng, "living", 102..104)),
            ("agent is blind", hosts::agent_is_blind),
            ("dead instance stays", |history, rng| hosts::flip(history, rng, "dead", 18..20)),
            ("dead one back in a partition", |history, rng| hosts::flip(history, rng, "dead", 60..75)),
            ("dead one outlasts the hold", |history, rng| hosts::flip(history, rng, "held", 118..120)),
            ("hold revives a dead one", |history, rng| hosts::flip(history, rng, "dead", 110..115)),
            ("hold revives a dead host", |history, rng| hosts::flip(history, rng, "orphan", 110..115)),
            ("copy is older than it says", |history, rng| {
                hosts::in_copy(history, rng, 18..19, |_, age| *age = 900)
            }),
            ("copy is too old", |history, rng| hosts::in_copy(history, rng, 0..60, |_, age| *age = 3_501)),
            ("copy lacks its agent's change", |history, rng| {
                hosts::in_copy(history, rng, 11..12, |ids, _| ids.push("drained".to_owned()))
            }),
            ("plain lookup from the copy", hosts::plain_lookup_from_copy),
            ("DNS lags too much", hosts::dns_lags_too_much),
            ("dead host's check passes", hosts::dead_hosts_check_passes),
            ("catalog unread at the end", hosts::catalog_is_unread),
            ("dead host stays", |history, rng| hosts::flip(history, rng, "orphan", 21..23)),
            ("restore revives a dead host", |history, rng| hosts::flip(history, rng, "orphan", 105..106)),
            ("deregistered and listed", |history, rng| hosts::flip(history, rng, "deregistered", 10..90)),
            ("unknown instance listed", |history, rng| hosts::flip(history, rng, "ghost", 0..130)),
            ("restart ends maintenance", |history, rng| hosts::flip(history, rng, "drained", 45..50)),
            ("hold ends maintenance", |history, rng| hosts::flip(history, rng, "drained", 110..115)),
            ("row missing at the end", |history, _| hosts::at_the_end(history, |rows| drop(rows.remove(1)))),
            ("row left at the end", hosts::row_stays),
            ("critical at the end", |history, _| hosts::at_the_end(history, |rows| rows[0].passing = false)),
            ("maintenance lost at the end", |history, _| {
                hosts::at_the_end(history, |rows| rows[2].maintenance = false)
            }),
            ("change never accepted", hosts::change_is_refused),
            ("too little happens", hosts::too_little_happens),
        ],
    },
    CheckerTest {
        name: "cluster",
        good: good::cluster,
        check: cluster,
        errors: &[
            ("term falls", plant_cluster::term_falls),
            ("index falls", plant_cluster::index_falls),
            ("nodes differ", plant_cluster::nodes_differ),
            ("node without content", plant_cluster::node_without_content),
            ("nobody leads", plant_cluster::nobody_leads),
            ("nobody writes", plant_cluster::nobody_writes),
        ],
    },
];

fn black_box(history: &History) -> Findings {
    checker::register::black_box(history, checker::register::LIMIT)
}

fn watch(history: &History) -> Findings {
    checker::watch::check_all(history, CheckContext::faults(&[]))
}

fn catalog(history: &History) -> Findings {
    checker::catalog::check(history, CheckContext::faults(&[]))
}

fn catalog_under_faults(history: &History) -> Findings {
    let faults: Vec<Fault> = (2..70).step_by(4).map(|from| fault(from, from + 3)).collect();
    checker::catalog::check(history, CheckContext::faults(&faults))
}

fn lease_at_peace(history: &History) -> Findings {
    checker::lease::check(history, CheckContext::faults(&[]))
}

fn cluster(history: &History) -> Findings {
    let all = BTreeMap::from([(Workload::Cluster, history.clone())]);
    checker::cluster::check(history, &all, CheckContext::faults(&[fault(20, 29)]))
}

/// Creates a fault that lasts from one second of the run to another.
fn fault(from: u64, until: u64) -> Fault {
    Fault {
        fault: "kill".to_owned(),
        detail: "a fault, so that there is something to heal".to_owned(),
        from: Micros(from * 1_000_000),
        until: Micros(until * 1_000_000),
        nodes: vec!["n2".to_owned()],
        cut_off: vec!["n2".to_owned()],
        replaced: Vec::new(),
        compactions: Vec::new(),
        no_quorum: None,
        evidence: None,
    }
}

#[cfg(test)]
mod tests {
    use super::{Trial, run, table};

    #[test]
    fn every_planted_error_is_found_and_no_other() {
        let trials = run(1);
        assert!(trials.iter().all(Trial::passed), "\n{}", table(&trials));
    }
}
