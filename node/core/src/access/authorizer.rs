//! The authorizer: the only place that decides whether a request is allowed.

use super::{Access, AccessSettings, AuthorizedRange, Decision, Mode, Need, Principal, Reason, Rule};
use crate::time::{Ttl, WallTime};

/// Answers whether a request is allowed, by the mode, the holder of its credential, its needs and the time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authorizer {
    /// Settings of the cluster.
    pub settings: AccessSettings,
    /// Credentials that expire at this time or earlier are refused, whatever the clock says.
    pub forgotten_before: WallTime,
    /// Allowed difference between the clocks of this server and of the one that issued a credential.
    pub clock_skew: Ttl,
}

impl Authorizer {
    /// Decides about a request. Without needs any valid credential is enough. `principal` is the holder of
    /// the credential, or the reason why the credential isn't accepted.
    pub fn decide(&self, principal: Result<&Principal, Reason>, needs: &[Need], now: WallTime) -> Decision {
        let mode = self.settings.mode;
        let is_open = needs.iter().all(|need| !mode.requires(need));
        if mode == Mode::Open || (is_open && !needs.is_empty()) {
            return Decision::granted(Reason::Open);
        }
        let valid = principal.and_then(|principal| self.check_time(principal, now).map(|()| principal));
        let decision = match valid {
            Ok(principal) => principal.decide(needs.iter().filter(|need| mode.requires(need))),
            Err(reason) => Decision::refused(reason),
        };
        Decision { allowed: decision.allowed || self.settings.dry_run, ..decision }
    }

    /// Intervals of names on which an allowed request relies, for its log entry. They are in order and don't
    /// overlap, so their number is bounded by that of the principal's rules.
    pub fn ranges(&self, principal: &Principal, needs: &[Need]) -> Vec<AuthorizedRange> {
        let required = needs.iter().filter(|need| self.settings.mode.requires(need));
        let ranges = required.filter_map(|need| principal.rules.authorized(need));
        AuthorizedRange::merged(ranges.collect())
    }

    /// Validates the times of a credential.
    ///
    /// # Errors
    /// [`Reason::Expired`] or [`Reason::NotYetValid`].
    pub fn check_time(&self, principal: &Principal, now: WallTime) -> Result<(), Reason> {
        let skew = self.clock_skew.0;
        let has_expired =
            |expires: WallTime| expires <= self.forgotten_before || expires.0.saturating_add(skew) <= now.0;
        if principal.expires.is_some_and(has_expired) {
            return Err(Reason::Expired);
        }
        if principal.not_before.is_some_and(|begins| begins.0 > now.0.saturating_add(skew)) {
            return Err(Reason::NotYetValid);
        }
        Ok(())
    }
}

impl Principal {
    /// Decides by the rules of the credential.
    fn decide<'a>(&self, needs: impl Iterator<Item = &'a Need>) -> Decision {
        let mut first = None;
        for need in needs {
            let verdict = self.rules.evaluate(need);
            if !verdict.allowed {
                let reason = match verdict.rule {
                    _ if self.is_anonymous() => Reason::NoCredential,
                    Some(_) => Reason::Denied,
                    None => Reason::NoRule,
                };
                return Decision {
                    need: Some(need.clone()),
                    rule: verdict.rule.cloned(),
                    ..Decision::refused(reason)
                };
            }
            first = first.or(verdict.rule);
        }
        // Without needs a credential is enough. The anonymous token counts as one if it may write anything.
        let may_write = |rule: &Rule| rule.access.allows(Access::Write);
        if first.is_none() && self.is_anonymous() && !self.rules.rules().iter().any(may_write) {
            return Decision::refused(Reason::NoCredential);
        }
        Decision { rule: first.cloned(), ..Decision::granted(Reason::Granted) }
    }
}
