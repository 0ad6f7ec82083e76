//! Rights of a subscription, and the rows as it may see them. A [`View`] decides, as for every other read.

use std::sync::Arc;

use spine_core::{
    Answer, Dialect, Endpoint, GovernanceTables, Index, Query, ServiceHealth, ServiceName, State, Topic,
    VisitChecks, WallTime,
    access::{self, Access, Need, Reason, Resource},
};

use super::{
    DnsAccess, DnsScope, DnsSource, dns,
    list::{self, List, Row},
    publisher::Published,
};
use crate::{
    access::{AccessControl, RightsId},
    registry::{Context, Error},
    view::View,
};

/// Rights of a subscription when they were last checked.
#[derive(Debug)]
pub(super) struct Rights {
    /// Context with which the lists are read.
    cx: Context,
    /// Number of the cluster's history, and the governance revision in it.
    revision: (u64, Index),
    /// `None` if all senders see the same.
    id: Option<RightsId>,
    /// False for an expired credential. In the mode `writes` it goes on reading, but sees no secrets.
    is_timely: bool,
    /// Index that the rights add to an answer.
    index: Index,
    expires: Option<WallTime>,
    /// Accessor of the token whose change concerns the subscription.
    pub(super) token: Option<Arc<str>>,
    dns: Option<(DnsScope, DnsAccess)>,
}

impl Rights {
    /// Finds the rights of a sender.
    ///
    /// # Errors
    /// The sender may not have this subscription.
    pub(super) fn check(
        published: &Published,
        access: &Arc<AccessControl>,
        sender: &Context,
        scope: Option<&DnsScope>,
        source: &DnsSource,
    ) -> Result<Self, Error> {
        let state = &published.governance;
        let own = View::new(state.clone(), sender, access);
        let (mut cx, mut dns) = (sender.clone(), None);
        if let Some(scope) = scope {
            own.require(Need::named(Access::Write, Resource::Node, scope.host.as_str()))?;
            let settings = source().ok_or_else(|| Error::Unsupported("DNS at this server".into()))?;
            cx = Context { credential: settings.credential.clone(), ..Context::new(Dialect::Consul) };
            dns = Some((scope.clone(), settings));
        }
        let view = View::new(state.clone(), &cx, access);
        let any_write = view.explain(&Need::all(Access::Write, Resource::Service));
        let token = match own.rights_topic(&GovernanceTables) {
            Some(Topic::Rights(accessor)) => Some(accessor),
            _ => None,
        };
        Ok(Self {
            revision: published.revision(),
            // Reading these tables needs rights in every mode in which rows or the secrets of checks do.
            id: access.reading(state, &cx, GovernanceTables.secrecy()).map(|rights| rights.id(state)),
            is_timely: !matches!(any_write.reason, Reason::Expired | Reason::NotYetValid),
            index: view.ask(&ListedRows::new(&[], Index(0)))?.index,
            expires: own.credential_expiry().into_iter().chain(view.credential_expiry()).min(),
            token,
            dns,
            cx,
        })
    }

    /// True if [`check`](Self::check) would find the same.
    pub(super) fn is_current(
        &self,
        published: &Published,
        access: &AccessControl,
        source: &DnsSource,
    ) -> bool {
        let secret =
            |settings: &DnsAccess| settings.credential.clone().map(crate::registry::Credential::into_secret);
        self.revision == published.revision()
            && self.expires.is_none_or(|at| access.wall() < at)
            && self
                .dns
                .as_ref()
                .is_none_or(|(_, used)| source().is_some_and(|now| secret(&now) == secret(used)))
    }

    /// True if both see the same of every row.
    pub(super) fn sees_like(&self, other: &Self) -> bool {
        self.id == other.id && self.is_timely == other.is_timely && self.revision.0 == other.revision.0
    }

    /// True if both give a list the same head.
    pub(super) fn heads_like(&self, other: &Self) -> bool {
        (self.index, self.expires) == (other.index, other.expires)
    }
}

/// Reader of the lists in one state.
pub(super) struct Reader<'a> {
    view: View,
    rights: &'a Rights,
}

/// Row as a reader sees it.
#[derive(Debug)]
pub(super) struct ShownRow {
    pub(super) endpoint: Endpoint,
    pub(super) hash: u64,
    /// True if it is the list's own row.
    pub(super) is_unchanged: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(published: &Published, access: &Arc<AccessControl>, rights: &'a Rights) -> Self {
        Self { view: View::new(published.governance.clone(), &rights.cx, access), rights }
    }

    /// Returns each row as the reader sees it, if at all, and its index of their list.
    ///
    /// # Errors
    /// The credential isn't valid any more.
    pub(super) fn show(&self, rows: &[&Row], list: &List) -> Result<(Vec<Option<ShownRow>>, Index), Error> {
        let answer = self.view.ask(&ListedRows::new(rows, list.index))?;
        let mut readable = answer.value.into_iter().peekable();
        let shown = rows.iter().map(|row| {
            let endpoint = readable.next_if(|next| Arc::ptr_eq(&next.instance, &row.endpoint.instance))?;
            let mut checks = endpoint.checks.iter().zip(&row.endpoint.checks);
            let endpoint = match &self.rights.dns {
                Some((scope, settings)) => {
                    dns::shown(&endpoint, scope.tag.as_deref(), settings.only_passing, &list.shares)?
                }
                None if checks.all(|(seen, listed)| Arc::ptr_eq(seen, listed)) => {
                    return Some(ShownRow { endpoint, hash: row.hash(), is_unchanged: true });
                }
                None => endpoint,
            };
            Some(ShownRow { hash: list::hash(&endpoint), endpoint, is_unchanged: false })
        });
        // The index would tell a host of changes that DNS doesn't show.
        Ok((shown.collect(), if self.is_dns() { Index(0) } else { answer.index }))
    }

    /// True if the reader gets only what DNS shows.
    pub(super) fn is_dns(&self) -> bool {
        self.rights.dns.is_some()
    }

    /// True if the reader is told that rows are left out. As in Consul, that needs a credential.
    pub(super) fn learns_of_hidden_rows(&self) -> bool {
        self.rights.dns.is_none() && self.rights.cx.credential.is_some()
    }

    pub(super) fn credential_expires(&self) -> Option<WallTime> {
        self.rights.expires
    }
}

/// Some rows of a list, as an answer that is restricted like the list.
struct ListedRows<'a> {
    rows: &'a [&'a Row],
    index: Index,
    list: ServiceHealth,
}

impl<'a> ListedRows<'a> {
    fn new(rows: &'a [&'a Row], index: Index) -> Self {
        Self { rows, index, list: ServiceHealth(ServiceName::least()) }
    }
}

impl Query for ListedRows<'_> {
    type Value = Vec<Endpoint>;

    fn ask(&self, _state: &State) -> Answer<Self::Value> {
        let value = self.rows.iter().map(|row| row.endpoint.clone()).collect();
        Answer { value, index: self.index, interest: Vec::new(), is_restricted: false }
    }

    fn restrict(&self, endpoints: Self::Value, reader: &access::Reader<'_>) -> Result<Self::Value, Need> {
        self.list.restrict(endpoints, reader)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        self.list.checks()
    }

    fn secrecy(&self) -> access::Secrecy {
        self.list.secrecy()
    }
}
