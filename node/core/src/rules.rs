//! Feature levels: numbered versions of the state machine's behaviour. Flags, fields, commands and messages
//! call the feature level "rules". It has nothing to do with [access rules](crate::access).
//!
//! During an upgrade, servers of two releases apply the same log and must reach the same state. So the effect
//! of an entry depends on the *feature level in force*, a number in the state, and never on the release of
//! the server. A release that adds a command or changes the effect of one brings a new level. [`Feature`]
//! lists what the levels above [`RULES_MIN`] have. Entries of lower levels are only replayed (`replay.rs`).
//!
//! An entry raises the level ([`Command::RulesRaise`]) once the upgrade is final: either every server has
//! supported the new level for some days, or an operator has finished the upgrade. Until then, commands of
//! the new level are rejected ([`State::admits`]). They are rejected before they are proposed, because an
//! older release can't even decode them, and again when they are applied. The level never falls, because the
//! log holds commands that need it.
//!
//! The formats of entries, rows and snapshots depend on the same number: nothing is written in a format that
//! the level in force doesn't have.

use crate::{
    command::{Command, Entry},
    event::Change,
    feature::Feature,
    outcome::{Outcome, Rejection},
    state::State,
    time::WallTime,
    writer::Writer,
};

/// Highest feature level that this release supports.
pub const RULES_KNOWN: u32 = Feature::NEWEST.level();
/// Lowest feature level at which this release serves: the highest one of the release before it.
pub const RULES_MIN: u32 = 10;

impl Entry {
    /// Feature level that the entry raises and this release doesn't support. A server that applied the entry
    /// would diverge from the other servers.
    pub fn unknown_rules(&self) -> Option<u32> {
        self.requests.iter().find_map(|request| match request.command {
            Command::RulesRaise(level) if level > RULES_KNOWN => Some(level),
            _ => None,
        })
    }
}

impl State {
    /// True if the feature level is below [`RULES_MIN`]. Such a state is replayed, and serves no client.
    pub fn awaits_migration(&self) -> bool {
        self.feature_level < RULES_MIN
    }

    /// Checks that the feature level in force supports a command.
    ///
    /// # Errors
    /// [`Rejection::RulesTooLow`], which names the servers to be upgraded.
    pub fn admits(&self, command: &Command) -> Result<(), Rejection> {
        let Some(lacking) = command.feature().filter(|feature| !self.has(*feature)) else { return Ok(()) };
        let older = self.members().filter(|member| member.rules < lacking.level());
        Err(Rejection::RulesTooLow {
            needed: lacking.level(),
            current: self.rules(),
            older: older.map(|member| (member.name.clone(), member.version.clone())).collect(),
        })
    }

    /// Puts the highest feature level in force in an empty state.
    #[must_use]
    pub fn with_newest_rules(mut self) -> Self {
        self.feature_level = RULES_KNOWN;
        self
    }

    /// Turns a backup into the first state of a new cluster, which has no server with an older release. It gets the
    /// highest feature level by the same migrations as in an upgrade.
    #[must_use]
    pub fn migrated(mut self, now: WallTime) -> Self {
        // Nobody watches this state yet, so the events are dropped.
        self.begin_levels_up_to(&mut Writer::new(self.index(), self.time(), now), RULES_KNOWN);
        // A wrong clock may also have set the floor at the highest level.
        self.replace_future_floor(now);
        self
    }

    pub(crate) fn raise_level(&mut self, w: &mut Writer, level: u32) -> Result<Outcome, Rejection> {
        // An unknown level never reaches this point from a log: see `Entry::unknown_rules`.
        if level <= self.feature_level || level > RULES_KNOWN {
            return Err(Rejection::RulesUnsupported {
                asked: level,
                current: self.feature_level,
                // Not `RULES_KNOWN`, because a session may store the outcome, which must not depend on the
                // release.
                known: self.feature_level,
            });
        }
        self.begin_levels_up_to(w, level);
        Ok(Outcome::RulesRaised(level))
    }

    /// Runs the migrations of the levels after the present one, and puts `level` in force.
    fn begin_levels_up_to(&mut self, w: &mut Writer, level: u32) {
        let begun = self.feature_level + 1..=level;
        if self.awaits_migration() {
            self.migrate_past_levels(w, level.min(RULES_MIN));
        }
        if begun.contains(&Feature::PublicDiscovery.level()) {
            for row in self.begin_public_discovery(w.index) {
                w.emit(Change::Governance(row));
            }
        }
        if begun.contains(&Feature::FutureFloorsEnd.level()) {
            self.replace_future_floor(w.wall);
        }
        self.feature_level = level;
    }
}
