//! Steps of a cutover.

use spine_core::{
    Key,
    mirror::{Cutover, Side},
};

use super::KeyCopier;
use crate::{
    Error, Result,
    inspector::Age,
    keys::{counted, quoted, rule_name},
    note::Note,
    numbers, pair,
};

/// Comparisons after which a cutover is given up, if each has found new changes.
const COMPARISONS_MAX: usize = 5;
/// Locked keys that a cutover names. With its other notes they must fit into one request.
const LOCKED_KEYS_NAMED: usize = 20;

impl KeyCopier<'_> {
    /// Completes a cutover. After an error it is given up, so that clients can write again, unless it is
    /// forced.
    pub(super) async fn cut_over(&mut self, cutover: &Cutover, is_forced: bool) -> Result<()> {
        let mut notes = Vec::new();
        let prepared = self.prepare_cutover(cutover, &mut notes).await;
        if let Err(error) = &prepared {
            self.is_complete = false;
            notes.push(if is_forced {
                format!("forced, although: {error}")
            } else {
                Note::CutoverRefused(&error.to_string()).to_string()
            });
        }
        let completes = prepared.is_ok() || is_forced;
        if completes {
            notes.extend(self.inner_prefixes_note(cutover));
            if prepared.is_err() {
                self.forget();
                self.guard.memory.is_exported &= cutover.to == Side::Old;
                if cutover.to == Side::Old {
                    self.guard.memory.is_spine_export_due = true;
                    notes.push("Spine's keys are exported first: the mirror's log names the file".to_owned());
                }
            }
            match cutover.to {
                Side::Old => self.guard.memory.is_wary = true,
                Side::Spine => self.guard.memory.revision = self.stores.spine.revision(self.root).await?,
            }
            self.save().await?;
        }
        tracing::info!("cutover of {}: {}", quoted(&cutover.prefix), notes.join("; "));
        self.stores.spine.finish_cutover(cutover, completes, notes).await
    }

    /// Stops the writes in the old registry, and catches up until a comparison finds no difference.
    async fn prepare_cutover(&mut self, cutover: &Cutover, notes: &mut Vec<String>) -> Result<()> {
        let Cutover { prefix, to } = cutover;
        self.stores.old.check_prefix(prefix)?;
        self.check_restore_is_decided()?;
        let has_rule = self.set_access_rules(prefix).await?;
        notes.push(match to {
            Side::Old => "Spine refuses writes".to_owned(),
            Side::Spine if has_rule => format!("the old registry refuses writes that rest on {}", rule_name(prefix)),
            Side::Spine => format!(
                "can't make the old registry refuse writes, so late ones are reported, and saved and undone, or held. To refuse them, {}",
                self.stores.old.rule_advice(prefix)
            ),
        });
        if *to == Side::Old && !has_rule {
            notes.extend(self.outer_rule_note(prefix).await?);
        }
        notes.push(match to {
            Side::Old => numbers::WAY_BACK.to_owned(),
            Side::Spine => {
                numbers::skip(self.stores.old, self.stores.spine, std::slice::from_ref(self.root)).await?
            }
        });
        if !self.is_complete {
            self.catch_up(self.root).await?;
        }
        for _ in 0..COMPARISONS_MAX {
            let pass = self.catch_up(prefix).await?;
            self.check_nothing_is_missing(cutover)?;
            if pass.changed == 0 {
                if *to == Side::Spine {
                    notes.push(self.export().await?);
                }
                let locked: Vec<_> = self.locked.iter().filter(|key| key.starts_with(prefix)).collect();
                notes.push(format!("equal on both sides: {}", counted(pass.compared - locked.len())));
                notes.extend(
                    locked
                        .iter()
                        .take(LOCKED_KEYS_NAMED)
                        .map(|key| format!("not copied, because it is locked or leased: {}", quoted(key))),
                );
                let more = locked.len().saturating_sub(LOCKED_KEYS_NAMED);
                notes
                    .extend((more > 0).then(|| format!("and {more} more: `spine mirror compare` lists all")));
                notes.extend(self.lock_warnings(&locked, *to));
                return Ok(());
            }
        }
        Err(Error::Conflict("clients keep changing keys in the old registry: stop them first".into()))
    }

    /// Warnings about the locked and leased keys that only one side has when `to` becomes their owner.
    fn lock_warnings(&self, locked: &[&Key], to: Side) -> impl Iterator<Item = String> + use<> {
        let missing_in = |side| locked.iter().find(|key| !self.known.has(side, key)).map(|key| quoted(key));
        let (new, former) = (pair::name(to), pair::name(to.other()));
        let second_holder = missing_in(to).map(|key| {
            format!(
                "locks don't move, so {key} can get a second holder in {new}: move all of its users together"
            )
        });
        let undeleted = missing_in(to.other()).map(|key| {
            format!("keys such as {key} stay in {new}, even if a client has deleted them in {former}")
        });
        second_holder.into_iter().chain(undeleted)
    }

    fn check_nothing_is_missing(&self, cutover: &Cutover) -> Result<()> {
        let prefix = &cutover.prefix;
        let mut unfit = self.unfit.iter().filter(|(key, _)| key.starts_with(prefix));
        let unfit = unfit.next().map(|(key, reason)| match unfit.count() {
            0 => format!("{} can't be copied: {reason}", quoted(key)),
            more => format!("{} and {more} more keys can't be copied: {reason}", quoted(key)),
        });
        let plan = self.guard.plan().filter(|_| self.guard.holds_under(prefix));
        let held = plan.map(|plan| format!("the plan {} is held: {}", plan.id, self.guard.summary()));
        let locked = self.locked_with_copy.iter().filter(|key| key.starts_with(prefix));
        let locked = self.known.lock_note(&self.ownership, locked, cutover.to);
        let obstacles: Vec<_> = [unfit, held, locked].into_iter().flatten().collect();
        if obstacles.is_empty() {
            return Ok(());
        }
        Err(Error::Conflict(obstacles.join("; ")))
    }

    /// Note about the longer prefixes that a cutover takes along.
    fn inner_prefixes_note(&self, Cutover { prefix, to }: &Cutover) -> Option<String> {
        let owners = self.ownership.owners.iter().filter(|(_, owner)| *owner != to);
        let mut inner = owners.filter(|(inner, _)| *inner != prefix && inner.starts_with(prefix));
        let first = quoted(inner.next()?.0);
        Some(format!(
            "longer prefixes that change their owner too: {}, the first is {first}",
            1 + inner.count()
        ))
    }

    /// Warning for a prefix that goes back to the old registry, if the rule of a shorter one refuses its
    /// writers there.
    async fn outer_rule_note(&self, prefix: &Key) -> Result<Option<String>> {
        for (outer, owner) in self.ownership.owners.iter().rev() {
            let stays_in_spine = outer != prefix && prefix.starts_with(outer) && *owner == Side::Spine;
            // Such a rule refuses writes already, so the call only tells whether it exists.
            if stays_in_spine && self.stores.old.allow_writes(outer, false).await? {
                return Ok(Some(format!(
                    "the rule {} stays at read, because Spine owns the rest of {}. Give the clients of the old \
                     registry another right to write {}",
                    rule_name(outer),
                    quoted(outer),
                    quoted(prefix)
                )));
            }
        }
        Ok(None)
    }

    /// Sets the old registry's access rules for a prefix and for those within it. Returns true if the prefix
    /// itself has one.
    pub(super) async fn set_access_rules(&mut self, prefix: &Key) -> Result<bool> {
        // The rules of another cluster must stay as they are.
        self.inspect(Age::Recent).await?;
        let mut has_rule = false;
        for within in self.ownership.owners.keys() {
            let is_allowed = self.ownership.is_writable(Side::Old, within);
            // A restored record may not know that a prefix was given back, and must not lock its writers out.
            if within.starts_with(prefix) && (is_allowed || !self.is_held_after_restore()) {
                has_rule |= self.stores.old.allow_writes(within, is_allowed).await? && within == prefix;
            }
        }
        Ok(has_rule)
    }
}
