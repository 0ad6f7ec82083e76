//! Access control: the holder of a request's credential, and whether it may do what the request needs.
//!
//! The decisions are in [`spine_core::access`]. This module adds what they need from outside: the clock, the
//! hash of a secret, and caches of the principals. The leader authorizes writes here, and each server
//! restricts its answers.

mod bodies;
mod future_refusals;
mod holder;
mod identities;
mod identity;
mod precheck;
mod principals;
mod reading;
mod screening;
mod used;
mod who_can;

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
};

use sha2::{Digest, Sha256};
use spine_core::{
    Command, Dialect, GovernanceChange, Index, Rejection, Renewal, RequestId, State, Ttl, WallTime,
    access::{
        Access, AccessSettings, Authorization, Authorizer, CredentialId, Decision, Governance, Mode, Need,
        Needs, Principal, Reason, Refusal, RequestAuthor, Resource, RuleSet, SecretHash,
        check_loopback_targets, needs, needs_no_credential, registered_addresses,
    },
    identity::IdentityRole,
};
use tokio::sync::Semaphore;

pub(crate) use self::reading::ReadRights;
pub use self::{
    bodies::BodyMeter,
    identities::{ExternalIdentities, IdentityError},
    precheck::{Demand, precheck},
    reading::RightsId,
    used::UsedCredential,
    who_can::RightHolder,
};
use self::{
    future_refusals::FutureRefusals,
    holder::{Holder, Holders},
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
    /// Mode that this server enforces on its own ports, also in a cluster with a lower one.
    least: AccessSettings,
    future_refusals: FutureRefusals,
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
            least: AccessSettings::default(),
            future_refusals: FutureRefusals::default(),
            observer,
            holders: Holders::new(datacenter, wall.clone()),
            wall,
            preparing: Arc::new(Semaphore::new(PREPARED_MAX)),
            stranger_bytes: Arc::new(Semaphore::new(STRANGER_BODIES_BYTES_MAX)),
        }
    }

    /// Makes this server enforce a mode on its own ports, also in a cluster with a lower one.
    #[must_use]
    pub fn enforcing(self, least: AccessSettings) -> Self {
        Self { least, ..self }
    }

    /// Settings that hold for the clients of this server: those of the cluster, with the mode that this server
    /// [enforces](Self::enforcing) if that is stricter.
    pub fn settings(&self, state: &State) -> AccessSettings {
        state.governance().settings().content.at_least(&self.least)
    }

    /// Authorizer for the clients of this server.
    fn authorizer(&self, state: &State) -> Authorizer {
        Authorizer { settings: self.settings(state), ..state.governance().authorizer(self.clock_skew) }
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
        if let (Some(Credential::Secret(text)), Some(identities)) = (credential, self.identities())
            && (self.settings(state).mode != Mode::Open || state.governance().has_server_identity())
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
    pub fn accepts_identity(&self, state: &State, credential: &Credential) -> bool {
        let text = credential.secret();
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
        // The write may have come through any server, so only the cluster's mode counts.
        let authorizer = state.governance().authorizer(self.clock_skew);
        let authorization = self.authorize_needs(state, &authorizer, sender, write, id)?;
        if let Some(id) = id {
            state.check_session_owner(id.session, &authorization.author)?;
        }
        Ok(authorization)
    }

    /// True if this server enforces a stricter mode than its cluster.
    pub fn is_stricter_than_cluster(&self, state: &State) -> bool {
        self.least.is_stricter_than(&state.governance().settings().content)
    }

    /// Checks a write of this server's own client by the mode that it enforces. The leader authorizes it as usual.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`] with the reason.
    pub fn check_own_client(
        &self,
        state: &State,
        sender: Sender<'_>,
        write: Write<'_>,
    ) -> Result<(), Rejection> {
        self.authorize_needs(state, &self.authorizer(state), sender, write, None).map(drop)
    }

    /// Author of a sender's requests. It has no principal if the credential isn't accepted.
    pub fn author(&self, state: &State, sender: Sender<'_>) -> RequestAuthor {
        sender.author(principal(&self.holders.find(state, sender)))
    }

    fn authorize_needs(
        &self,
        state: &State,
        authorizer: &Authorizer,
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
            let needs = if let Command::Governance(_) = command {
                // The signer of a grant needs no right to revoke it.
                let holder = self.holders.find(state, sender);
                let principal = principal(&holder);
                Needs::of(&sender.author(principal), principal.ok(), state).command(command)
            } else {
                needs(command, state)
            };
            self.guard_governance(state, sender, &needs)?;
        }
        let is_open = authorizer.settings.mode == Mode::Open;
        if is_open && sender.credential.is_none() {
            return Ok(authorization(sender.unnamed_author(), Vec::new()));
        }
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder);
        let author = sender.author(principal);
        if is_open || !write.needs_credential() {
            return Ok(authorization(author, Vec::new()));
        }
        let needs = write.needs(Needs::of(&author, principal.ok(), state).numbered(id));
        self.enforce(state, authorizer, sender.dialect, principal, &needs)?;
        if let Ok(holder) = &holder
            && !holder.may_register_at(|| write.addresses(state))
        {
            let principal = refused_name(state, &holder.principal, sender.dialect);
            let refusal = Refusal { reason: Reason::WrongAddress, principal, need: None };
            self.refuse(refusal, sender.dialect, authorizer.settings.dry_run)?;
        }
        if let Write::Command(command) = write {
            check_loopback_targets(command, sender.peer.map(|peer| &**peer), state)?;
        }
        let ranges = principal.map_or_else(|_| Vec::new(), |principal| authorizer.ranges(principal, &needs));
        Ok(authorization(author, ranges))
    }

    /// Checks that the sender of a request may do what needs these rights.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`] with the reason.
    pub fn require(&self, state: &State, sender: Sender<'_>, needs: &[Need]) -> Result<(), Rejection> {
        self.note_future_needs(state, sender, needs.iter().cloned());
        self.require_today(state, sender, needs)
    }

    /// Like [`require`](Self::require), for needs that public discovery will meet: the sender isn't noted as one that will
    /// be refused.
    pub(crate) fn require_today(
        &self,
        state: &State,
        sender: Sender<'_>,
        needs: &[Need],
    ) -> Result<(), Rejection> {
        if sender.dialect.is_cluster() {
            return Ok(());
        }
        if guards_governance(state.governance()) {
            self.guard_governance(state, sender, needs)?;
        }
        let holder = self.holders.find(state, sender);
        self.enforce(state, &self.authorizer(state), sender.dialect, principal(&holder), needs)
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
        if !self.settings(state).is_enforced() {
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

    /// Asks the authorizer, and reports a refusal. In a dry run a refusal is no error.
    fn enforce(
        &self,
        state: &State,
        authorizer: &Authorizer,
        dialect: Dialect,
        principal: Result<&Principal, Reason>,
        needs: &[Need],
    ) -> Result<(), Rejection> {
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

/// True if the rules allow an access to at least one name.
fn allows_any(rules: &RuleSet, access: Access) -> bool {
    rules.rules().iter().any(|rule| rule.access.allows(access))
}
