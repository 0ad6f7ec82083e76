//! Refusal of a request before costly work for it: decoding a large message, compiling, hashing.
//!
//! A request that passes has no right yet. It is authorized like all others when it is proposed or answered.

use spine_core::{
    State,
    access::{Access, Mode, Need, Reason, Refusal},
};

use super::{AccessControl, Sender, allows_any, principal};
use crate::registry::{Consistency, Context, Error, Registry};

/// Least that a sender must be allowed for a request to succeed.
#[derive(Clone, Debug)]
pub enum Demand {
    /// Some access to anything. The request may be a read.
    AnyAccess,
    /// Writing something.
    AnyWrite,
    /// This right.
    Right(Need),
}

/// Refuses a request whose credential isn't valid, or doesn't meet the demand.
///
/// # Errors
/// [`Rejection::Forbidden`](spine_core::Rejection::Forbidden), or the reason why this server can't confirm
/// its state.
pub async fn precheck(registry: &dyn Registry, cx: &Context, demand: &Demand) -> Result<(), Error> {
    let access = registry.access();
    let sender = Sender::from(cx);
    if access.certain_refusal(&registry.hub().newest(), sender, demand).is_none() {
        return Ok(());
    }
    // The credential or its rights may be newer than this server's state, or need keys that it hasn't
    // fetched.
    let confirmed = Context { consistency: Consistency::Linearizable, ..cx.with_default_deadline() };
    let state = registry.view(&confirmed).await?;
    access.prepare(&state, cx.credential.as_ref()).await;
    match access.certain_refusal(&state, sender, demand) {
        Some(refusal) => Ok(access.refuse(refusal, sender.dialect, false)?),
        None => Ok(()),
    }
}

impl AccessControl {
    /// False if each write of the sender would be refused.
    pub fn may_write(&self, state: &State, sender: Sender<'_>) -> bool {
        self.certain_refusal(state, sender, &Demand::AnyWrite).is_none()
    }

    /// False if a request that needs this right would be refused.
    pub fn has_right(&self, state: &State, sender: Sender<'_>, need: Need) -> bool {
        self.certain_refusal(state, sender, &Demand::Right(need)).is_none()
    }

    /// Refusal that a request gets whatever else it contains. It isn't reported.
    pub(super) fn certain_refusal(
        &self,
        state: &State,
        sender: Sender<'_>,
        demand: &Demand,
    ) -> Option<Refusal> {
        let settings = self.settings(state);
        let is_governed = match demand {
            Demand::AnyAccess => settings.mode == Mode::All && !settings.has_public_discovery(),
            Demand::AnyWrite => settings.mode != Mode::Open,
            Demand::Right(need) => settings.mode.requires(need) && !self.is_public(state, sender, need),
        };
        if !is_governed || settings.dry_run || sender.dialect.is_cluster() {
            return None;
        }
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder);
        let authorizer = self.authorizer(state);
        let now = self.wall();
        let refusal = |reason, need| Refusal {
            reason,
            principal: principal.map_or_else(
                |_| "".into(),
                |principal| super::refused_name(state, principal, sender.dialect),
            ),
            need,
        };
        let accesses: &[Access] = match demand {
            Demand::AnyAccess => &[Access::Read, Access::Write],
            Demand::AnyWrite => &[Access::Write],
            Demand::Right(need) => {
                let decision = authorizer.decide(principal, std::slice::from_ref(need), now);
                return (!decision.allowed).then(|| refusal(decision.reason, decision.need));
            }
        };
        let reason =
            match principal.and_then(|principal| authorizer.check_time(principal, now).map(|()| principal)) {
                Ok(principal) if accesses.iter().any(|access| allows_any(&principal.rules, *access)) => {
                    return None;
                }
                Ok(principal) if principal.is_anonymous() => Reason::NoCredential,
                Ok(_) => Reason::NoRule,
                Err(reason) => reason,
            };
        Some(refusal(reason, None))
    }
}
