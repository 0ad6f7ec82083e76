//! Access control: the holder of a request's credential, and whether it may do what the request needs.
//!
//! The decisions are in [`spine_core::access`]. This module adds what they need from outside: the clock, the
//! hash of a secret, and caches of the principals. The leader authorizes writes here, and each server
//! restricts its answers.

mod bodies;
mod holder;
mod identities;
mod identity;
mod precheck;
mod principals;
mod screening;
mod used;

use std::{
    fmt,
    hash::{Hash, Hasher},
    sync::{Arc, LazyLock, Weak, atomic::Ordering},
};

use sha2::{Digest, Sha256};
use spine_core::{
    Answer, Command, Dialect, GovernanceChange, Index, Query, Rejection, Renewal, RequestId, State, Topic,
    Ttl, WallTime,
    access::{
        ANONYMOUS, Access, Authorization, CredentialId, Decision, Governance, Mode, Need, Needs, Principal,
        Reader, Reason, Refusal, RequestAuthor, Resource, RuleSet, SecretHash, needs, needs_no_credential,
        registered_addresses,
    },
    identity::IdentityRole,
};
use tokio::sync::Semaphore;

use self::holder::{Holder, Holders};
pub use self::{
    bodies::BodyMeter,
    identities::{ExternalIdentities, IdentityError},
    precheck::{Demand, precheck},
    used::UsedCredential,
};
use crate::{
    limits::{PREPARED_MAX, STRANGER_BODIES_BYTES_MAX},
    registry::{Context, Credential, Error},
};

/// Hash of a token's secret, by which the registry finds the token. The secret itself is stored nowhere.
pub fn hash_secret(secret: &str) -> SecretHash {
    SecretHash(Sha256::digest(secret.as_bytes()).into())
}

/// Checks that a server may switch to a mode. `ports` are the options of its ports that other machines reach
/// in plain text.
///
/// # Errors
/// [`Error::Unsafe`] if credentials would cross the network in plain text.
pub fn check_protection(mode: Mode, ports: &[String]) -> Result<(), Error> {
    if mode == Mode::Open || ports.is_empty() {
        return Ok(());
    }
    Err(Error::Unsafe(
        format!(
            "other machines reach this server without TLS ({}), so credentials could be read on the network; \
             set up TLS, or start the servers with --governance-without-tls",
            ports.join(", ")
        )
        .into(),
    ))
}

/// Receives the refusals, to count and log them. Methods must not wait.
pub trait RefusalObserver: Send + Sync {
    /// Reports a refusal. In a dry run the request is executed all the same.
    fn refused(&self, refusal: &Refusal, dialect: Dialect, is_dry_run: bool);
}

/// Observer that does nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unobserved;

impl RefusalObserver for Unobserved {
    fn refused(&self, _refusal: &Refusal, _dialect: Dialect, _is_dry_run: bool) {}
}

/// Sender of a request, as far as the decision about access depends on it.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    /// Secret that the client presented.
    pub credential: Option<&'a Credential>,
    /// API through which the request came.
    pub dialect: Dialect,
    /// Network address of the client.
    pub peer: Option<&'a Arc<str>>,
}

impl Sender<'_> {
    fn author(self, principal: Result<&Principal, Reason>) -> RequestAuthor {
        match principal {
            Ok(principal) => principal.author(self.dialect, self.peer.cloned()),
            Err(_) => self.unnamed_author(),
        }
    }

    /// Author of a request without a valid credential.
    fn unnamed_author(self) -> RequestAuthor {
        RequestAuthor::new(self.dialect, self.peer.cloned())
    }
}

impl<'a> From<&'a Context> for Sender<'a> {
    fn from(cx: &'a Context) -> Self {
        Self { credential: cx.credential.as_ref(), dialect: cx.dialect, peer: cx.peer.as_ref() }
    }
}

/// Write to be authorized.
#[derive(Clone, Copy, Debug)]
pub enum Write<'a> {
    /// Command.
    Command(&'a Command),
    /// Renewal.
    Renewal(&'a Renewal),
}

impl Write<'_> {
    fn needs(self, needs: Needs<'_>) -> Vec<Need> {
        match self {
            Self::Command(command) => needs.command(command),
            Self::Renewal(renewal) => needs.renewal(renewal),
        }
    }

    /// False for the few commands that everybody may send.
    fn needs_credential(self) -> bool {
        match self {
            Self::Command(command) => !needs_no_credential(command),
            Self::Renewal(_) => true,
        }
    }

    /// Addresses at which the write registers instances.
    fn addresses(self, state: &State) -> Vec<Arc<str>> {
        match self {
            Self::Command(command) => registered_addresses(command, state),
            Self::Renewal(_) => Vec::new(),
        }
    }
}

type WallClock = dyn Fn() -> WallTime + Send + Sync;

/// Decides about the requests that reach one server.
pub struct AccessControl {
    /// Allowed difference between the clocks of this server and of the one that issued a credential.
    clock_skew: Ttl,
    wall: Arc<WallClock>,
    observer: Arc<dyn RefusalObserver>,
    holders: Holders,
    /// Limits the credentials for which keys are fetched in the background.
    preparing: Arc<Semaphore>,
    /// One permit for each byte that strangers may have on its way in.
    stranger_bytes: Arc<Semaphore>,
}

impl fmt::Debug for AccessControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessControl").finish_non_exhaustive()
    }
}

impl AccessControl {
    /// Creates the access control of a server. `wall` is its wall clock.
    pub fn new(
        datacenter: Arc<str>,
        clock_skew: Ttl,
        wall: impl Fn() -> WallTime + Send + Sync + 'static,
        observer: Arc<dyn RefusalObserver>,
    ) -> Self {
        let wall = Arc::new(wall);
        Self {
            clock_skew,
            observer,
            holders: Holders::new(datacenter, wall.clone()),
            wall,
            preparing: Arc::new(Semaphore::new(PREPARED_MAX)),
            stranger_bytes: Arc::new(Semaphore::new(STRANGER_BODIES_BYTES_MAX)),
        }
    }

    /// Wall time of this server.
    pub fn wall(&self) -> WallTime {
        (self.wall)()
    }

    /// Grants, and tokens that expire, which this server has seen and which aren't revoked.
    pub fn used_credentials(&self, governance: &Governance) -> Vec<UsedCredential> {
        let mut used = self.holders.used.list();
        used.retain(|used| governance.accepts(&used.id, used.authority.as_ref()));
        used
    }

    /// Number of times that a secret was hashed and looked up. Tests bound it for each kind of request.
    #[doc(hidden)]
    pub fn credential_lookups(&self) -> u64 {
        self.holders.lookups.load(Ordering::Relaxed)
    }

    /// Accepts credentials of other systems from now on. Only the first call has an effect.
    pub fn accept_identities(&self, identities: Arc<dyn ExternalIdentities>) {
        // There is one verifier in a server, so a second one can't be another.
        let _ = self.holders.identities.set(identities);
    }

    /// Verifier of credentials of other systems. `None` if this server accepts none.
    pub fn identities(&self) -> Option<&Arc<dyn ExternalIdentities>> {
        self.holders.identities.get()
    }

    /// Fetches what this server needs to verify a credential. Whoever takes a request calls this before the
    /// request is authorized, because the authorizer doesn't wait.
    pub async fn prepare(&self, state: &State, credential: Option<&Credential>) {
        if let (Some(Credential(text)), Some(identities)) = (credential, self.identities())
            && (state.governance().settings().content.mode != Mode::Open
                || state.governance().has_server_identity())
        {
            identities.prepare(state.governance(), text).await;
        }
    }

    /// Does the same in the background, for a request that can't wait. It is refused if the keys aren't there
    /// yet.
    pub fn begin_to_prepare(&self, state: &Arc<State>, credential: &str) {
        let Some(identities) =
            self.identities().filter(|identities| identities.needs_keys(state.governance(), credential))
        else {
            return;
        };
        let Ok(permit) = self.preparing.clone().try_acquire_owned() else {
            return;
        };
        let identities = identities.clone();
        let state = state.clone();
        let credential = credential.to_owned();
        tokio::spawn(async move {
            identities.prepare(state.governance(), &credential).await;
            drop(permit);
        });
    }

    /// True if this server accepts a credential of another system, such as a JWT. A server that refuses it
    /// may lack the newest keys of its issuer.
    pub fn accepts_identity(&self, state: &State, Credential(text): &Credential) -> bool {
        let identities = self.identities().filter(|_| text.contains('.'));
        identities.is_some_and(|identities| identities.identify(state.governance(), text).is_ok())
    }

    /// Authorizes a write.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`] with the reason.
    pub fn authorize(
        &self,
        state: &State,
        sender: Sender<'_>,
        write: Write<'_>,
    ) -> Result<Authorization, Rejection> {
        self.authorize_numbered(state, sender, write, None)
    }

    /// Authorizes a write that may have a number in a request session.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`] with the reason, or [`Rejection::UnknownSession`] for the session of another
    /// client.
    pub fn authorize_numbered(
        &self,
        state: &State,
        sender: Sender<'_>,
        write: Write<'_>,
        id: Option<RequestId>,
    ) -> Result<Authorization, Rejection> {
        let authorization = self.authorize_needs(state, sender, write, id)?;
        if let Some(id) = id {
            state.check_session_owner(id.session, &authorization.author)?;
        }
        Ok(authorization)
    }

    /// Author of a sender's requests. It has no principal if the credential isn't accepted.
    pub fn author(&self, state: &State, sender: Sender<'_>) -> RequestAuthor {
        sender.author(principal(&self.holders.find(state, sender)))
    }

    fn authorize_needs(
        &self,
        state: &State,
        sender: Sender<'_>,
        write: Write<'_>,
        id: Option<RequestId>,
    ) -> Result<Authorization, Rejection> {
        let governance = state.governance();
        let authorization =
            |author, ranges| Authorization { author, ranges, governance_revision: governance.revision() };
        if sender.dialect.is_cluster() {
            let mut author = sender.unnamed_author();
            if let Write::Command(Command::Governance(update)) = write
                && let GovernanceChange::LogIn(login) = &update.change
            {
                // The server that sends this has verified the credential.
                author.principal = login.token.accessor.clone();
            }
            return Ok(authorization(author, Vec::new()));
        }
        if let Write::Command(command) = write
            && guards_governance(governance)
        {
            self.guard_governance(state, sender, &needs(command, state))?;
        }
        let is_open = governance.settings().content.mode == Mode::Open;
        if is_open && sender.credential.is_none() {
            return Ok(authorization(sender.unnamed_author(), Vec::new()));
        }
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder);
        let author = sender.author(principal);
        if is_open || !write.needs_credential() {
            return Ok(authorization(author, Vec::new()));
        }
        let needs = write.needs(Needs::of(&author, state).numbered(id));
        self.enforce(state, sender.dialect, principal, &needs)?;
        if let Ok(holder) = &holder
            && !holder.may_register_at(|| write.addresses(state))
        {
            let refusal =
                Refusal { reason: Reason::WrongAddress, principal: holder.principal.id.clone(), need: None };
            self.refuse(refusal, sender.dialect, governance.settings().content.dry_run)?;
        }
        let ranges = principal.map_or_else(
            |_| Vec::new(),
            |principal| governance.authorizer(self.clock_skew).ranges(principal, &needs),
        );
        Ok(authorization(author, ranges))
    }

    /// Checks that the sender of a request may do what needs these rights.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`] with the reason.
    pub fn require(&self, state: &State, sender: Sender<'_>, needs: &[Need]) -> Result<(), Rejection> {
        if sender.dialect.is_cluster() {
            return Ok(());
        }
        if guards_governance(state.governance()) {
            self.guard_governance(state, sender, needs)?;
        }
        let holder = self.holders.find(state, sender);
        self.enforce(state, sender.dialect, principal(&holder), needs)
    }

    /// Enforces all needs of a request that changes governance, whatever the mode is.
    fn guard_governance(&self, state: &State, sender: Sender<'_>, needs: &[Need]) -> Result<(), Rejection> {
        if !needs.contains(&Need::unnamed(Access::Write, Resource::Governance)) {
            return Ok(());
        }
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder);
        let mut authorizer = state.governance().authorizer(self.clock_skew);
        (authorizer.settings.mode, authorizer.settings.dry_run) = (Mode::Writes, false);
        self.carry_out(state, authorizer.decide(principal, needs, self.wall()), principal, sender.dialect)
    }

    /// Decides whether a credential would allow an access if everything needed a right. Nothing is counted or
    /// logged.
    pub(crate) fn explain(&self, state: &State, sender: Sender<'_>, need: &Need) -> Decision {
        self.explain_for(state.governance(), principal(&self.holders.find(state, sender)), need)
    }

    /// Decides the same for a principal.
    #[doc(hidden)]
    pub fn explain_for(
        &self,
        governance: &Governance,
        principal: Result<&Principal, Reason>,
        need: &Need,
    ) -> Decision {
        let mut authorizer = governance.authorizer(self.clock_skew);
        authorizer.settings.mode = Mode::All;
        authorizer.settings.dry_run = false;
        authorizer.decide(principal, std::slice::from_ref(need), (self.wall)())
    }

    /// Index of the last change of the sender's rights, or of the settings. `None` if its credential is needed and
    /// isn't valid.
    pub(crate) fn rights_changed(&self, state: &State, sender: Sender<'_>) -> Option<Index> {
        let governance = state.governance();
        let settings = governance.settings();
        if !settings.content.is_enforced() {
            return Some(settings.modify_index);
        }
        let principal = self.holders.find(state, sender).ok()?.principal;
        let rows = governance.credentials_changed(&principal.credentials, principal.authority.as_ref())?;
        Some(rows.max(settings.modify_index))
    }

    /// Name of the sender for people. `None` without a valid credential.
    pub(crate) fn name_of(&self, state: &State, sender: Sender<'_>) -> Option<String> {
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder).ok().filter(|principal| !principal.is_anonymous())?;
        if principal.expires.is_some_and(|end| end < self.wall()) {
            return None;
        }
        let Principal { id, credentials, authority, .. } = principal;
        Some(state.governance().holder_name(credentials.first()?, id, authority.as_ref()).to_string())
    }

    /// Rights that restrict the answer to a query. `None` if everybody may read it, or the sender may read
    /// everything.
    pub(crate) fn reading<Q: Query>(&self, state: &State, cx: &Context, query: &Q) -> Option<ReadRights<'_>> {
        let sender = Sender::from(cx);
        let settings = &state.governance().settings().content;
        if !settings.mode.restricts(query.secrecy()) || sender.dialect.is_cluster() {
            return None;
        }
        Some(ReadRights {
            access: self,
            mode: settings.mode,
            is_dry_run: settings.dry_run,
            dialect: sender.dialect,
            holder: self.holders.find(state, sender),
        })
    }

    /// Asks the authorizer, and reports a refusal. In a dry run a refusal is no error.
    fn enforce(
        &self,
        state: &State,
        dialect: Dialect,
        principal: Result<&Principal, Reason>,
        needs: &[Need],
    ) -> Result<(), Rejection> {
        let authorizer = state.governance().authorizer(self.clock_skew);
        self.carry_out(state, authorizer.decide(principal, needs, self.wall()), principal, dialect)
    }

    /// Reports a decision if it is a refusal, and fails unless it allows the request.
    fn carry_out(
        &self,
        state: &State,
        decision: Decision,
        principal: Result<&Principal, Reason>,
        dialect: Dialect,
    ) -> Result<(), Rejection> {
        if decision.reason.row().is_none() {
            return Ok(());
        }
        let refusal = Refusal {
            reason: decision.reason,
            principal: principal
                .map_or_else(|_| "".into(), |principal| refused_name(state, principal, dialect)),
            need: decision.need,
        };
        self.refuse(refusal, dialect, decision.allowed)
    }

    /// Reports a refusal. In a dry run it is no error.
    fn refuse(&self, refusal: Refusal, dialect: Dialect, is_dry_run: bool) -> Result<(), Rejection> {
        self.observer.refused(&refusal, dialect, is_dry_run);
        if is_dry_run { Ok(()) } else { Err(Rejection::Forbidden(refusal.into())) }
    }
}

/// True if the mode enforces nothing, but changes of governance need a credential all the same. A token, an
/// authority or an invitation that a stranger makes would outlast the mode `open` and a dry run.
fn guards_governance(governance: &Governance) -> bool {
    !governance.settings().content.is_enforced() && governance.has_server_identity()
}

/// Name of a principal in a refusal. Consul's texts call it an accessor id, so they get one also for an operator.
fn refused_name(state: &State, principal: &Principal, dialect: Dialect) -> Arc<str> {
    let operator = match principal.credentials.first() {
        Some(CredentialId::Token(accessor)) if dialect != Dialect::Consul => {
            state.identities().with_token(accessor)
        }
        Some(_) | None => None,
    };
    let operator = operator.filter(|identity| identity.role == IdentityRole::Operator);
    operator.map_or_else(|| principal.id.clone(), |operator| format!("operator {}", operator.name).into())
}

/// Principal of a holder, or the reason why its credential isn't accepted.
fn principal(holder: &Result<Holder, Reason>) -> Result<&Principal, Reason> {
    match holder {
        Ok(holder) => Ok(&holder.principal),
        Err(reason) => Err(*reason),
    }
}

/// Rights of a request's sender to read.
pub(crate) struct ReadRights<'a> {
    access: &'a AccessControl,
    mode: Mode,
    is_dry_run: bool,
    dialect: Dialect,
    holder: Result<Holder, Reason>,
}

/// Identity of the rights that restricted an answer. Two requests with equal ones get the same answers,
/// whoever sends them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[doc(hidden)]
pub struct RightsId {
    /// `None` for a credential that isn't valid, in a dry run.
    rules: Option<RulesAddress>,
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
        let rules = principal(&self.holder).ok().map(|principal| &*principal.rules);
        let reads_nothing = !rules.is_some_and(|rules| allows_any(rules, Access::Read));
        if !self.is_dry_run && (reads_nothing || query.is_large(state)) {
            self.refuse_without_rows(query, state)?;
        }
        let reader = Reader::new(self.mode, rules);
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

    /// Refuses a query that would be refused even if there were no rows, without reading them.
    pub(crate) fn refuse_without_rows<V: Send>(
        &self,
        query: &dyn Query<Value = V>,
        state: &State,
    ) -> Result<(), Error> {
        static EMPTY: LazyLock<State> = LazyLock::new(State::new);

        let rules = principal(&self.holder).ok().map(|principal| &*principal.rules);
        match query.ask_as(&EMPTY, &Reader::new(self.mode, rules)) {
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
            ) => {
                static ANONYMOUS_ID: LazyLock<Arc<str>> = LazyLock::new(|| ANONYMOUS.into());
                Topic::Rights(ANONYMOUS_ID.clone())
            }
            // Any new token may be the sender's.
            Err(_) => Topic::Governance,
        }
    }

    /// Makes the answer depend on the sender's rights, so that a waiting query ends when they change.
    pub(crate) fn with_rights<T>(&self, state: &State, mut answer: Answer<T>) -> Answer<T> {
        if let Ok(principal) = principal(&self.holder) {
            answer.index = answer.index.max(changed(state, principal));
        }
        answer.interest.push(self.topic());
        answer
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
        Ok(self.access.enforce(state, self.dialect, principal, needs)?)
    }
}

/// True if the rules allow an access to at least one name.
fn allows_any(rules: &RuleSet, access: Access) -> bool {
    rules.rules().iter().any(|rule| rule.access.allows(access))
}

/// Index of the last change of a principal's rights, or of the settings.
fn changed(state: &State, principal: &Principal) -> Index {
    let governance = state.governance();
    let rows = governance.credentials_changed(&principal.credentials, principal.authority.as_ref());
    rows.unwrap_or_default().max(governance.settings().modify_index)
}
