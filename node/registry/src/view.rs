//! View of the registry's state for one request.

mod check_secrets;
mod link;
mod protected;

use std::sync::Arc;

use spine_core::{
    Answer, Index, Query, Revision, SecretVersion, State, Topic, WallTime,
    access::{AccessSettings, Decision, Need, Reader, Secrecy},
    audit::SecretRead,
};

pub use self::check_secrets::remove_secrets;
use crate::{
    access::{AccessControl, ReadRights, RightsId},
    memory::{Budget, HeldState},
    registry::{Context, Error},
};
#[cfg(feature = "dialects")]
pub use spine_model::config_entry::secrets::check_nothing_hidden;

/// State at one index, as the sender of a request may read it.
///
/// The APIs have no other access to the state. [`View::ask`] answers all of their queries, those of watches
/// and blocking queries included. Here, and nowhere else, an answer is restricted to what the sender may
/// read.
#[derive(Clone, Debug)]
pub struct View {
    state: Arc<State>,
    cx: Context,
    access: Arc<AccessControl>,
    /// Index that the client has, if this is the first view of a blocking query.
    waits_beyond: Option<Index>,
    /// Link whose copy answers the queries. `None` for this cluster's own rows.
    link: Option<Arc<str>>,
}

impl View {
    pub(crate) fn new(state: Arc<State>, cx: &Context, access: &Arc<AccessControl>) -> Self {
        Self { state, cx: cx.clone(), access: access.clone(), waits_beyond: None, link: None }
    }

    /// Views of this state before and after some commands, without any restriction. A command is left out unless the
    /// sender may read all that it touches. `None` if the commands together are too much work.
    ///
    /// The second view must get no sender: its governance revision will be that of a real state, whose principals are
    /// cached by it.
    #[cfg(feature = "dialects")]
    pub(crate) fn around(&self, commands: Vec<spine_core::Command>) -> Option<[Self; 2]> {
        use spine_core::{Dialect, Entry, Request, access};

        let (mut state, mut work_left) = (State::clone(&self.state), crate::limits::PREVIEW_WORK_MAX);
        for command in commands {
            let Ok(work) = state.check_proposal(&command).and_then(|()| state.check_work(&command)) else {
                continue;
            };
            work_left = work_left.checked_sub(work.0)?;
            let mut needs = access::needs(&command, &state).into_iter();
            if needs.all(|need| self.has_right(&Need { access: access::Access::Read, ..need })) {
                let requests = vec![Request::internal(command)];
                state.apply(&Entry { time: state.time(), wall: self.wall(), requests });
            }
        }
        let cx = Context::new(Dialect::Internal);
        Some([self.state.clone(), state.into()].map(|state| Self::new(state, &cx, &self.access)))
    }

    /// Grants, and tokens that expire, which this server has seen and this state accepts.
    #[cfg(feature = "dialects")]
    pub(crate) fn used_credentials(&self) -> Vec<crate::access::UsedCredential> {
        self.access.used_credentials(self.state.governance())
    }

    /// Client under which the sender's work counts.
    pub fn client(&self) -> crate::fair::Client {
        crate::fair::Client::of_sender(&self.access, &self.state, (&self.cx).into())
    }

    /// Marks the first view of a query that waits for an index above `floor`.
    pub(crate) fn before_wait(mut self, floor: Index) -> Self {
        self.waits_beyond = Some(floor);
        self
    }

    /// Answers a query, without the rows that the sender may not read, and without the secrets of checks and
    /// config entries that it may not write.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`](spine_core::Rejection::Forbidden) if the sender may not read the answer at
    /// all, and those of [`in_link`](Self::in_link).
    pub fn ask<Q: Query>(&self, query: &Q) -> Result<Answer<Q::Value>, Error> {
        let rights = self.access.reading(&self.state, &self.cx, query.secrecy());
        let mut answer = self.at_source(query, |query| match &rights {
            None => Ok(query.ask(&self.state)),
            Some(rights) => rights.ask(query, &self.state),
        })??;
        self.note_future_refusal(query, &answer.interest);
        if let Some(visit) = query.checks() {
            self.conceal(&mut answer.value, visit);
        }
        if let Some(find) = query.protected() {
            self.protect(find(&mut answer.value));
        }
        Ok(answer)
    }

    fn note_future_refusal<Q: Query>(&self, query: &Q, interest: &[Topic]) {
        if query.secrecy() == Secrecy::Governed && self.state.awaits_public_discovery() {
            let refusal = &|state: &State, reader: &Reader<'_>| query.ask_as(state, reader).err();
            self.access.note_future_reads(&self.state, (&self.cx).into(), refusal, interest);
        }
    }

    /// Answers a query without the value, to see if there is something new.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`](spine_core::Rejection::Forbidden) if the sender's credential isn't valid any
    /// more, or if it is about to begin a wait for an answer that it may not read at all.
    pub fn head<Q: Query>(&self, query: &Q) -> Result<Answer<()>, Error> {
        let reader = self.reader(query)?;
        reader.own_head(query, reader.common_head(query)?)
    }

    /// Checks the sender's credential for a query, for answers that several senders share.
    pub fn reader<Q: Query>(&self, query: &Q) -> Result<CheckedReader<'_>, Error> {
        let rights = self.access.reading(&self.state, &self.cx, query.secrecy());
        if let Some(rights) = &rights {
            rights.check(&self.state)?;
        }
        Ok(CheckedReader { view: self, rights })
    }

    /// Checks a right to read something that isn't part of the state, such as data of this server.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`](spine_core::Rejection::Forbidden).
    pub fn require(&self, need: Need) -> Result<(), Error> {
        Ok(self.access.require(&self.state, (&self.cx).into(), &[need])?)
    }

    /// Checks a need of a lookup, which public discovery may meet.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`](spine_core::Rejection::Forbidden).
    pub fn require_for_lookup(&self, need: Need) -> Result<(), Error> {
        if self.is_public(&need) {
            return Ok(());
        }
        Ok(self.access.require_today(&self.state, (&self.cx).into(), &[need])?)
    }

    /// True if public discovery meets a need of the sender.
    pub fn is_public(&self, need: &Need) -> bool {
        self.access.is_public(&self.state, (&self.cx).into(), need)
    }

    /// True if the cluster has public discovery, and the sender may write at least one service.
    pub fn is_service_writer(&self) -> bool {
        self.access.is_service_writer(&self.state, (&self.cx).into())
    }

    /// Settings of access control that hold for the clients of this server.
    pub fn access_settings(&self) -> AccessSettings {
        self.access.settings(&self.state)
    }

    /// Checks that the sender has any valid credential, if reads need one.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`](spine_core::Rejection::Forbidden).
    pub fn require_credential(&self) -> Result<(), Error> {
        if self.access_settings().mode.restricts(Secrecy::Governed) {
            self.access.require(&self.state, (&self.cx).into(), &[])?;
        }
        Ok(())
    }

    /// Decides whether the sender's credential would allow an access if everything needed a right.
    pub fn explain(&self, need: &Need) -> Decision {
        self.access.explain(&self.state, (&self.cx).into(), need)
    }

    /// True if the sender may read data that needs a right in the mode `writes`, too. No refusal is counted
    /// or logged.
    pub fn allows_protected(&self, need: &Need) -> bool {
        self.cx.dialect.is_cluster() || !self.access_settings().is_enforced() || self.explain(need).allowed
    }

    /// True if a query with this need wouldn't be refused in the present mode. No refusal is logged. A dry run
    /// counts as enforced: it would report the query as a refusal, although the enforced mode never asks it.
    pub fn would_allow(&self, need: &Need) -> bool {
        self.has_right(need) || self.is_public(need)
    }

    /// The same without public discovery.
    pub fn has_right(&self, need: &Need) -> bool {
        self.cx.dialect.is_cluster()
            || !self.access_settings().mode.requires(need)
            || self.explain(need).allowed
    }

    /// True if the sender is a member of a team.
    pub fn is_member(&self) -> bool {
        let author = self.access.author(&self.state, (&self.cx).into());
        author.expires.is_none_or(|end| end > self.wall())
            && !self.state.governance().memberships(&author.credentials).is_empty()
    }

    /// Read of a secret by the sender. `None` if it needs no record, or has one.
    pub(crate) fn unrecorded_read(&self, name: &str, version: &SecretVersion) -> Option<SecretRead> {
        let reader = self.access.author(&self.state, (&self.cx).into());
        let read = SecretRead {
            name: name.into(),
            version: version.number,
            written: version.index,
            reader,
            wall: self.wall(),
        };
        (!self.cx.dialect.is_cluster() && self.state.lacks_record_of(&read)).then_some(read)
    }

    /// Name of the sender for people. `None` without a valid credential.
    pub fn sender_name(&self) -> Option<String> {
        self.access.name_of(&self.state, (&self.cx).into())
    }

    /// Time at which the sender's credential expires. `None` if it doesn't, or if nothing needs one.
    pub fn credential_expiry(&self) -> Option<WallTime> {
        let is_enforced = self.access_settings().is_enforced();
        is_enforced.then(|| self.access.author(&self.state, (&self.cx).into()).expires)?
    }

    /// Topic of the changes that may alter the sender's rights. `None` if they don't restrict the answer to a
    /// query.
    pub(crate) fn rights_topic<Q: Query>(&self, query: &Q) -> Option<Topic> {
        let rights = self.access.reading(&self.state, &self.cx, query.secrecy());
        rights.map(|rights| rights.topic())
    }

    /// True if reading and encoding the answer may take so long that it would delay other requests
    /// noticeably.
    pub fn is_large<Q: Query>(&self, query: &Q) -> bool {
        self.at_source(query, |query| query.is_large(&self.state)).unwrap_or(false)
    }

    /// Index of the last request that the state includes.
    pub fn index(&self) -> Index {
        self.state.index()
    }

    /// Pace of the host agents in a cluster with so many servers. It needs no right.
    pub fn pace(&self, servers: usize) -> crate::pace::Pace {
        crate::pace::Pace::new(self.state.catalog().node_count(), servers)
    }

    /// Revision of the key/value store.
    pub fn revision(&self) -> Revision {
        self.state.revision()
    }

    /// Index from which a watch sends every change of a key after a revision: see [`State::index_of_revision`].
    ///
    /// # Errors
    /// The revision isn't readable.
    pub fn index_of_revision(&self, revision: Revision) -> Result<Index, Error> {
        Ok(self.state.index_of_revision(revision)?)
    }

    /// See [`State::index_of_deletion`].
    pub fn index_of_deletion(&self, revision: Revision) -> Option<Index> {
        self.state.index_of_deletion(revision)
    }

    /// Governance revision. The sender's rights stay the same as long as it does, until the credential
    /// expires.
    pub fn governance_revision(&self) -> Index {
        self.state.governance().revision()
    }

    /// Index of the last change of the rights of another request's sender. `None` if its credential isn't valid.
    pub fn rights_changed_of(&self, cx: &Context) -> Option<Index> {
        self.access.rights_changed(&self.state, cx.into())
    }

    /// Oldest index from which events can be read.
    pub fn oldest_event(&self) -> Index {
        self.state.changes().oldest()
    }

    /// Number of changes of check outputs that raised no index, as [`State::outputs_changed`] counts them.
    pub fn outputs_changed(&self) -> u64 {
        self.state.outputs_changed()
    }

    /// True if nothing in `interest` has changed after index `since`. May also be false if something else has
    /// changed: see [`State::is_quiet`].
    pub fn is_quiet(&self, interest: &[Topic], since: Index) -> bool {
        self.state.is_quiet(interest, since)
    }

    /// Wall time of this server, at which credentials may have expired.
    pub fn wall(&self) -> WallTime {
        self.access.wall()
    }

    /// Counts this view's state as held, for a response that is made from it while the client reads.
    pub fn hold(&self, memory: &Budget) -> HeldState {
        memory.hold(&self.state)
    }

    /// Context of the request.
    pub fn context(&self) -> &Context {
        &self.cx
    }
}

/// Sender of a query whose credential is valid, or isn't needed.
pub struct CheckedReader<'a> {
    view: &'a View,
    rights: Option<ReadRights<'a>>,
}

impl CheckedReader<'_> {
    /// Identity of the rights on which the answer depends. `None` if all senders get the same.
    pub fn rights<Q: Query>(&self, query: &Q) -> Option<RightsId> {
        match &self.rights {
            Some(rights) => Some(rights.id(&self.view.state)),
            None => self.view.rights_to_secrets(query),
        }
    }

    /// Index and interest of the answer as far as they are the same for all senders.
    pub fn common_head<Q: Query>(&self, query: &Q) -> Result<Answer<()>, Error> {
        self.view.at_source(query, |query| query.head(&self.view.state))
    }

    /// Adds the sender's rights to them.
    pub fn own_head<Q: Query>(&self, query: &Q, common: Answer<()>) -> Result<Answer<()>, Error> {
        let (Some(rights), view) = (&self.rights, self.view) else {
            // A shared answer is asked for only once.
            self.view.note_future_refusal(query, &common.interest);
            return Ok(common);
        };
        let head = rights.with_rights(&view.state, common);
        // A request that would be refused mustn't wait first: it would take the place of another, and learn
        // when the answer changes. Only the first view checks that, so a wake-up costs no answer.
        let will_wait = view.waits_beyond.is_some_and(|floor| head.index <= floor);
        if will_wait && !view.access_settings().dry_run {
            view.at_source(query, |query| {
                if query.is_large(&view.state) {
                    rights.refuse_without_rows(query, &view.state)
                } else {
                    rights.ask(query, &view.state).map(drop)
                }
            })??;
        }
        Ok(head)
    }
}
