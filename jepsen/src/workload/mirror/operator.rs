//! The operator of a migration, who uses the commands of the manual: cutovers, and confirmations of held
//! deletions.

use std::{process::Output, sync::Arc, time::Duration};

use rand::RngExt;
use serde_json::Value;
use spine_client::proto::MirrorStatus;
use tokio::{process::Command, sync::Notify, time::sleep};

use super::{Client, PAUSE, PREFIXES, Shared, migration::mirror_command, old_registry::User};
use crate::history::{Disturbance, MirrorEvent, Side};

/// Pause between two cutovers, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 100..1_000;
/// Share of the cutovers that the next one takes back. Otherwise the next prefix has its turn, so that the
/// clients have time at the new owner even if cutovers are slow.
const TAKEN_BACK: f64 = 0.2;
/// Share of the commands that are killed once their cutover has begun.
const INTERRUPTED: f64 = 0.3;
/// Pause between two looks whether a cutover has begun.
const POLL: Duration = Duration::from_millis(30);

pub(super) struct Operator {
    shared: Arc<Shared>,
    client: Client,
    cluster: spine_client::Client,
}

impl Operator {
    pub(super) fn new(client: Client) -> Self {
        let shared = Arc::clone(&client.shared);
        Self { cluster: shared.context.client_of_all(), shared, client }
    }

    /// Makes cutovers until the workload stops. Once it is `calm`, waits until both sides are equal.
    pub(super) async fn run(mut self, calm: &Notify) {
        let mut prefix = 0;
        while self.shared.context.rest(self.client.worker.between(PAUSE_MS)).await {
            self.cut_over(prefix).await;
            if !self.client.rng().random_bool(TAKEN_BACK) {
                prefix = (prefix + 1) % PREFIXES.len();
            }
        }
        calm.notified().await;
        while !self.are_sides_equal().await {
            self.confirm_deletions().await;
            sleep(PAUSE).await;
        }
    }

    async fn are_sides_equal(&mut self) -> bool {
        let mut are_equal = true;
        for prefix in PREFIXES {
            let old = self.client.list(Side::Old, prefix).await;
            are_equal &= self.client.list(Side::Spine, prefix).await == old && old.is_some();
        }
        are_equal
    }

    /// Stops the clients of a prefix, and repeats the command until the other side owns it.
    async fn cut_over(&mut self, number: usize) {
        let (shared, prefix) = (Arc::clone(&self.shared), PREFIXES[number]);
        let mut owner = shared.owners[number].write().await;
        shared.record(MirrorEvent::Owner { prefix: prefix.to_owned(), side: None });
        *owner = owner.other();
        let words = ["cutover", prefix, if *owner == Side::Old { "--to=old" } else { "--to=spine" }];
        let mut was_interrupted = false;
        let said = loop {
            let interrupts = self.client.rng().random_bool(INTERRUPTED);
            tokio::select! {
                result = self.command(&words) => if let Some(said) = result {
                    break said;
                },
                () = self.announce_cutover(prefix, interrupts) => was_interrupted = true,
            }
            sleep(PAUSE).await;
            self.confirm_deletions().await;
        };
        shared.record(MirrorEvent::Owner { prefix: prefix.to_owned(), side: Some(*owner) });
        if was_interrupted {
            shared.record_effect(Disturbance::InterruptedCutover, said.clone());
        }
        shared.record_effect(Disturbance::Cutover(*owner), said);
        // A writer could replace a lost key before any other list shows the loss.
        self.client.list(*owner, prefix).await;
    }

    /// Tells the disturber when the cutover of a prefix has begun. Returns then if it `interrupts`, and
    /// otherwise never.
    async fn announce_cutover(&self, prefix: &str, interrupts: bool) {
        while self.status().await.and_then(|status| status.cutover).is_none_or(|it| it.prefix != prefix) {
            sleep(POLL).await;
        }
        self.shared.cutover_begun.notify_waiters();
        if !interrupts {
            std::future::pending::<()>().await;
        }
    }

    /// Confirms the held plans, unless a comparison fails, or lists a key as left over that clients need.
    async fn confirm_deletions(&self) {
        let held = self.status().await.unwrap_or_default().safeguards.into_iter();
        let plans: Vec<_> = held.filter(|held| !held.plan.is_empty() && !held.confirmed).collect();
        if plans.is_empty() {
            return;
        }
        let Some(differences) = self.differences().await else {
            return;
        };
        let is_needed = |row: &Value| {
            row["state"].as_str().is_some_and(|state| state.starts_with("left over"))
                && row["name"].as_str().is_some_and(|key| self.shared.needed.lock().contains(key))
        };
        if !differences.iter().any(is_needed) {
            for held in plans {
                let _ = self.command(&["confirm", &held.plan]).await;
            }
        }
    }

    async fn status(&self) -> Option<MirrorStatus> {
        self.cluster.admin.mirror().await.ok()?
    }

    async fn differences(&self) -> Option<Vec<Value>> {
        let mut command = mirror_command(&self.shared.context.endpoints.nodes).ok()?;
        self.shared.migration.old.name_in(command.args(["compare", "-o", "json"]), User::Root);
        // Differences make the exit code 1.
        let output = Command::from(command).kill_on_drop(true).output().await.ok()?;
        let comparison: Value = serde_json::from_slice(&output.stdout).ok()?;
        comparison["differences"].as_array().cloned()
    }

    /// Runs a command of `spine mirror`, and records it. Returns its last line if it has succeeded. Dropping
    /// the future kills it.
    async fn command(&self, words: &[&str]) -> Option<String> {
        let mut command = Command::from(mirror_command(&self.shared.context.endpoints.nodes).ok()?);
        let Output { status, stdout, stderr } = command.args(words).kill_on_drop(true).output().await.ok()?;
        let said = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        let last = said.lines().last().filter(|_| status.success()).map(str::to_owned);
        self.shared.record(MirrorEvent::Command { words: words.join(" "), said });
        last
    }
}
