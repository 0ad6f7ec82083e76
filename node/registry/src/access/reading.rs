//! Rights of a request's sender to read, and the answers that they leave.

use std::{
    hash::{Hash, Hasher},
    sync::{Arc, LazyLock, Weak},
};

use spine_core::{
    Answer, Dialect, Index, Query, State, Topic,
    access::{
        ANONYMOUS, Access, CredentialId, Mode, Need, Principal, PublicDiscovery, Reader, Reason, Resource,
        RuleSet, Secrecy,
    },
};

use super::{AccessControl, Sender, allows_any, holder::Holder, principal};
use crate::registry::{Context, Error};

static ANONYMOUS_ID: LazyLock<Arc<str>> = LazyLock::new(|| ANONYMOUS.into());
/// State in which a query costs nothing, and is refused only for what it asks.
pub(super) static NO_ROWS: LazyLock<State> = LazyLock::new(State::new);

impl AccessControl {
    /// Rights that restrict the answer to a query of this secrecy. `None` if everybody may read it, or the sender may read
    /// everything.
    pub(crate) fn reading(&self, state: &State, cx: &Context, secrecy: Secrecy) -> Option<ReadRights<'_>> {
        let (sender, settings) = (Sender::from(cx), self.settings(state));
        if !settings.mode.restricts(secrecy) || sender.dialect.is_cluster() {
            return None;
        }
        let anonymous = self.anonymous_of_discovery(state, sender);
        let holder = match &anonymous {
            Some(anonymous) if secrecy == Secrecy::Discovery => {
                Ok(self.valid_holder(state, sender).unwrap_or_else(|| anonymous.clone()))
            }
            Some(_) | None => self.holders.find(state, sender),
        };
        Some(ReadRights {
            access: self,
            mode: settings.mode,
            is_dry_run: settings.dry_run,
            dialect: sender.dialect,
            secrecy,
            holder,
            anonymous: anonymous.map(|holder| holder.principal),
        })
    }

    /// True if public discovery meets a need of the sender.
    pub(crate) fn is_public(&self, state: &State, sender: Sender<'_>, need: &Need) -> bool {
        self.anonymous_of_discovery(state, sender).is_some_and(|anonymous| {
            let own = self.valid_holder(state, sender);
            let own = own.as_ref().map(|holder| &*holder.principal.rules);
            PublicDiscovery { anonymous: &anonymous.principal.rules, own }.meets(need)
        })
    }

    /// True if the cluster has public discovery, and the sender may write at least one service.
    pub(crate) fn is_service_writer(&self, state: &State, sender: Sender<'_>) -> bool {
        let may_write =
            |holder: Holder| holder.principal.rules.allows_any(&Need::all(Access::Write, Resource::Service));
        self.settings(state).has_public_discovery() && self.valid_holder(state, sender).is_some_and(may_write)
    }

    /// Holder of no credential, whose rules may hide names. `None` without public discovery.
    fn anonymous_of_discovery(&self, state: &State, sender: Sender<'_>) -> Option<Holder> {
        let find = || self.holders.find(state, Sender { credential: None, ..sender }).ok();
        self.settings(state).has_public_discovery().then(find)?
    }

    /// Holder of the sender's credential. `None` if it has none that is valid now.
    fn valid_holder(&self, state: &State, sender: Sender<'_>) -> Option<Holder> {
        sender.credential?;
        let holder = self.holders.find(state, sender).ok()?;
        self.authorizer(state).check_time(&holder.principal, self.wall()).is_ok().then_some(holder)
    }
}

/// Rights of a request's sender to read.
pub(crate) struct ReadRights<'a> {
    access: &'a AccessControl,
    mode: Mode,
    is_dry_run: bool,
    dialect: Dialect,
    secrecy: Secrecy,
    holder: Result<Holder, Reason>,
    /// Principal without a credential, if the cluster has public discovery.
    anonymous: Option<Arc<Principal>>,
}

/// Identity of the rights that restricted an answer. Two requests with equal ones get the same answers,
/// whoever sends them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RightsId {
    /// `None` for a credential that isn't valid, in a dry run.
    rules: Option<RulesAddress>,
    /// Rules of the anonymous token, under public discovery.
    anonymous: Option<RulesAddress>,
    /// Only a sender with a credential is told that rows were left out.
    is_anonymous: bool,
    /// Index of the last change of the settings.
    settings: Index,
    /// Credential, in a dry run: a refusal is reported only for the request that builds an answer.
    reported: Option<Vec<CredentialId>>,
}

/// Rule set that is compared by its address. No other one gets that address while this value exists.
#[derive(Clone, Debug)]
struct RulesAddress(Weak<RuleSet>);

impl PartialEq for RulesAddress {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl Eq for RulesAddress {}

impl Hash for RulesAddress {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.as_ptr().hash(hasher);
    }
}

impl ReadRights<'_> {
    /// Answers a query with what the sender may read.
    pub(crate) fn ask<V: Send>(
        &self,
        query: &dyn Query<Value = V>,
        state: &State,
    ) -> Result<Answer<V>, Error> {
        self.check_credential(state)?;
        if !self.is_dry_run && (self.reads_nothing() || query.is_large(state)) {
            self.refuse_without_rows(query, state)?;
        }
        let reader = self.reader();
        let restricted = query.ask_as(state, &reader);
        if let Err(need) = &restricted {
            self.enforce(state, std::slice::from_ref(need))?;
        }
        let answer = match restricted {
            Ok(answer) if !(reader.has_hidden() && self.is_dry_run) => {
                Answer { is_restricted: reader.has_hidden(), ..answer }
            }
            // Nothing is left out in a dry run.
            Ok(_) | Err(_) => query.ask(state),
        };
        Ok(self.with_rights(state, answer))
    }

    fn reads_nothing(&self) -> bool {
        let is_public = self.anonymous.is_some() && self.secrecy == Secrecy::Discovery;
        !is_public
            && !principal(&self.holder).is_ok_and(|principal| allows_any(&principal.rules, Access::Read))
    }

    /// Refuses a query that would be refused even if there were no rows, without reading them.
    pub(crate) fn refuse_without_rows<V: Send>(
        &self,
        query: &dyn Query<Value = V>,
        state: &State,
    ) -> Result<(), Error> {
        match query.ask_as(&NO_ROWS, &self.reader()) {
            Ok(_) => Ok(()),
            Err(need) => self.enforce(state, &[need]),
        }
    }

    /// Checks the sender's credential before a read without a value. A dry run reports a refusal only when
    /// the value is read.
    pub(crate) fn check(&self, state: &State) -> Result<(), Error> {
        if self.is_dry_run { Ok(()) } else { self.check_credential(state) }
    }

    /// Identity of the rights.
    pub(crate) fn id(&self, state: &State) -> RightsId {
        let principal = principal(&self.holder).ok();
        RightsId {
            rules: principal.map(|principal| RulesAddress(Arc::downgrade(&principal.rules))),
            anonymous: self
                .anonymous
                .as_ref()
                .map(|principal| RulesAddress(Arc::downgrade(&principal.rules))),
            is_anonymous: principal.is_some_and(Principal::is_anonymous),
            settings: state.governance().settings().modify_index,
            reported: principal.filter(|_| self.is_dry_run).map(|principal| principal.credentials.clone()),
        }
    }

    /// Topic of the changes that may alter the sender's rights.
    pub(crate) fn topic(&self) -> Topic {
        match principal(&self.holder).map(|principal| principal.credentials.first()) {
            Ok(Some(CredentialId::Token(accessor))) => Topic::Rights(accessor.clone()),
            // No token with a secret concerns these senders.
            Ok(
                None | Some(CredentialId::User(_) | CredentialId::Grant(_) | CredentialId::Identity { .. }),
            ) => Topic::Rights(ANONYMOUS_ID.clone()),
            // Any new token may be the sender's.
            Err(_) => Topic::Governance,
        }
    }

    /// Makes the answer depend on the sender's rights, so that a waiting query ends when they change.
    pub(crate) fn with_rights<T>(&self, state: &State, mut answer: Answer<T>) -> Answer<T> {
        self.add_rights(state, &mut answer.index, &mut answer.interest);
        answer
    }

    fn add_rights(&self, state: &State, index: &mut Index, interest: &mut Vec<Topic>) {
        if let Ok(principal) = principal(&self.holder) {
            *index = changed(state, principal).max(*index);
        }
        interest.push(self.topic());
        if let Some(anonymous) = &self.anonymous {
            *index = changed(state, anonymous).max(*index);
            let topic = Topic::Rights(ANONYMOUS_ID.clone());
            if interest.last() != Some(&topic) {
                interest.push(topic);
            }
        }
    }

    fn reader(&self) -> Reader<'_> {
        let principal = principal(&self.holder).ok();
        let reader = Reader::new(self.mode, principal.map(|principal| &*principal.rules))
            .with_credential(principal.map_or(&[], |principal| &principal.credentials));
        match &self.anonymous {
            Some(anonymous) => reader.with_public_discovery(&anonymous.rules, self.secrecy),
            None => reader,
        }
    }

    /// Refuses a credential that isn't valid. Without one, the rules of the anonymous token decide.
    fn check_credential(&self, state: &State) -> Result<(), Error> {
        match principal(&self.holder) {
            Ok(principal) if principal.is_anonymous() => Ok(()),
            Ok(_) | Err(_) => self.enforce(state, &[]),
        }
    }

    fn enforce(&self, state: &State, needs: &[Need]) -> Result<(), Error> {
        let principal = principal(&self.holder);
        Ok(self.access.enforce(state, &self.access.authorizer(state), self.dialect, principal, needs)?)
    }
}

/// Index of the last change of a principal's rights, or of the settings.
fn changed(state: &State, principal: &Principal) -> Index {
    let governance = state.governance();
    let rows = governance.credentials_changed(&principal.credentials, principal.authority.as_ref());
    rows.unwrap_or_default().max(governance.settings().modify_index)
}
