//! Governance: changes of its tables, and the check of each request when it is applied.

use super::State;
use crate::{
    access::{
        ANONYMOUS, AccessSettings, AuthChange, Authority, Authorization, Creator, Mode, Need, RequestAuthor,
        Token,
    },
    command::{Command, GovernanceChange, GovernanceUpdate, GrantRevocation},
    event::Change,
    feature::Feature,
    outcome::{Outcome, Rejection},
    replay,
    time::WallTime,
    writer::Writer,
};

impl State {
    /// Checks that the authorization of a request still holds.
    pub(super) fn check_authorization<N: AsRef<[Need]>>(
        &self,
        authorization: &Authorization,
        needs: impl FnOnce() -> N,
    ) -> Result<(), Rejection> {
        let checked = self.governance.check_needs(authorization, needs);
        checked.map_err(Rejection::StaleAuthorization)
    }

    /// Checks a command before it is proposed. A new refusal holds here at every feature level, because the
    /// result of no entry depends on it.
    ///
    /// # Errors
    /// The command is invalid, needs a higher feature level, or would end access control unawares.
    pub fn check_proposal(&self, command: &Command) -> Result<(), Rejection> {
        command.check_sent()?;
        self.admits(command)?;
        if let Command::Governance(update) = command {
            self.check_dry_run(&update.change)?;
            self.check_etcd_auth(&update.change)?;
            if matches!(&update.change, GovernanceChange::RevokeGrants(revocation) if revocation.has_signers_id())
                && !self.has(Feature::SignersRevokeGrants)
            {
                return Err(Rejection::invalid(
                    "a signer can revoke its grants after `spine upgrade finalize`",
                ));
            }
        }
        Ok(())
    }

    /// True for a revocation of grants that its author has signed.
    pub(crate) fn is_signers_revocation(&self, revocation: &GrantRevocation, author: &RequestAuthor) -> bool {
        self.has(Feature::SignersRevokeGrants) && self.governance.is_by_signer(revocation, author)
    }

    /// Accepts new credentials again, although a wrong clock has declared their time past.
    pub(crate) fn replace_future_floor(&mut self, now: WallTime) {
        self.governance.replace_future_floor(now);
    }

    /// Refuses calls of etcd's API that would open or close the other APIs of a cluster with identities. In etcd they
    /// concern only keys.
    fn check_etcd_auth(&self, change: &GovernanceChange) -> Result<(), Rejection> {
        let GovernanceChange::Auth(change) = change else { return Ok(()) };
        let settings = &self.governance.settings().content;
        match change {
            _ if !self.governance.has_server_identity() => Ok(()),
            AuthChange::Disable if settings.mode != Mode::Open => Err(Rejection::invalid(
                "this would turn access control off for every API and all secrets, not only for keys; \
                 `spine governance mode open` does that on purpose",
            )),
            AuthChange::Enable if settings.mode != Mode::All && !self.has(Feature::PublicDiscovery) => {
                Err(Rejection::invalid(
                    "this would also hide the services from DNS and from clients without a credential; \
                     first run `spine upgrade finalize`, or `spine governance mode all` to hide them on purpose",
                ))
            }
            AuthChange::Enable | AuthChange::Disable | AuthChange::User(..) | AuthChange::Role(..) => Ok(()),
        }
    }

    /// Refuses a dry run while a mode is enforced. It sounds harmless, and would end that protection.
    fn check_dry_run(&self, change: &GovernanceChange) -> Result<(), Rejection> {
        let is_dry_run = matches!(change, GovernanceChange::SetSettings(settings) if settings.dry_run);
        if is_dry_run && self.governance.settings().content.is_enforced() {
            return Err(Rejection::invalid(AccessSettings::DRY_RUN_REFUSAL));
        }
        Ok(())
    }

    pub(super) fn update_governance(
        &mut self,
        w: &mut Writer,
        author: &RequestAuthor,
        update: &GovernanceUpdate,
    ) -> Result<Outcome, Rejection> {
        // The entry that enforces a mode may have been in flight when the leader checked this one.
        if self.had(replay::DRY_RUNS_NEED_OPEN_MODE) {
            self.check_dry_run(&update.change)?;
        }
        // The clone is cheap, because it shares all rows. It is dropped after a rejection.
        let mut next = self.governance.clone();
        if matches!(update.change, GovernanceChange::Bootstrap(_))
            && self.had(replay::ROOT_USER_CLOSES_BOOTSTRAP)
        {
            next.close_bootstrap_for_root();
        }
        let (done, changed) =
            next.update(w.index, self.with_creator(update, author).as_ref().unwrap_or(update))?;
        if let GovernanceChange::RevokeGrants(revocation) = &update.change
            && self.is_signers_revocation(revocation, author)
        {
            // A signer has no right to change the tables again and again.
            if revocation.ids.iter().all(|id| self.governance.is_revoked(id)) {
                return Ok(Outcome::Governance(done));
            }
            next.check_signers_room(author)?;
        }
        // Whoever could find services before still can.
        if matches!(update.change, GovernanceChange::Auth(AuthChange::Enable))
            && self.has(Feature::PublicDiscovery)
            && next.has_server_identity()
            && self.governance.settings().content.mode != Mode::All
        {
            let settings = AccessSettings { public_discovery: true, ..next.settings().content.clone() };
            next.set_settings(w.index, settings);
        }
        self.governance = next;
        for row in changed {
            w.emit(Change::Governance(row));
        }
        Ok(Outcome::Governance(done))
    }

    /// Creator of the rows that an author makes. `None` without a credential.
    pub fn creator(&self, author: &RequestAuthor) -> Option<Creator> {
        let creator = self.governance.creator(author)?;
        let person =
            || self.had(replay::ALL_PEOPLE_ARE_CREATORS).then(|| self.governance.person_behind(author))?;
        Some(Creator { operator: creator.operator.or_else(person), ..creator })
    }

    /// Update of a token or an authority with its creator: the author for a new token or key, and the stored one
    /// otherwise. `None` for other updates.
    fn with_creator(&self, update: &GovernanceUpdate, author: &RequestAuthor) -> Option<GovernanceUpdate> {
        if let GovernanceChange::SetAuthority(authority) = &update.change {
            let stored = self
                .governance
                .authorities()
                .get(&authority.name)
                .filter(|row| row.content.key == authority.key);
            let creator = stored.map_or_else(|| self.creator(author), |row| row.content.creator.clone());
            let change = GovernanceChange::SetAuthority(Authority { creator, ..authority.clone() });
            return self
                .had(replay::ALL_PEOPLE_ARE_CREATORS)
                .then_some(GovernanceUpdate { change, guard: update.guard });
        }
        let GovernanceChange::SetToken(token) = &update.change else { return None };
        let creator = match self.governance.tokens().get(&token.accessor) {
            _ if !self.had(replay::CREATORS_RECORDED) => return None,
            Some(stored) => stored.content.creator.clone(),
            // It stands for everybody, and must not end with whoever gave it a policy.
            None if *token.accessor == *ANONYMOUS => None,
            None => self.creator(author),
        };
        let change = GovernanceChange::SetToken(Token { creator, ..token.clone() });
        Some(GovernanceUpdate { change, guard: update.guard })
    }
}
