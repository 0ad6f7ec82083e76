//! Execution of changes of [links](crate::link).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{State, rows::Rows, tables::TableNumber};
use crate::{
    access::RequestAuthor,
    command::EncryptedValue,
    deadline::DeadlineKey,
    event::{Change, Topic},
    id::{Index, ServiceName},
    limits,
    link::{CopyKey, Import, Link, LinkChange, LinkCopy, LinkRejection, LinkReport, Links, NewLink},
    outcome::{Outcome, Rejection},
    writer::Writer,
};

impl State {
    /// Links to other clusters, with their copies.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Checks that there is room for a link, before an invitation is used for it.
    ///
    /// # Errors
    /// The name is taken, there are too many links, or another copy wouldn't fit its smaller share.
    pub fn check_new_link(&self, name: &str, replaces: bool) -> Result<(), Rejection> {
        if self.links.get(name).is_some() {
            return if replaces { Ok(()) } else { Err(LinkRejection::Exists(name.into()).into()) };
        }
        if self.links.rows.len() >= limits::LINKS_MAX {
            return Err(Rejection::too_many("links", limits::LINKS_MAX));
        }
        let share = Links::share(self.quota(), self.links.rows.len() + 1);
        match self.links.copies.iter().find(|(_, copy)| copy.bytes() > share) {
            Some((link, _)) => Err(LinkRejection::TooLarge { link: link.clone(), share }.into()),
            None => Ok(()),
        }
    }

    pub(super) fn change_link(
        &mut self,
        w: &mut Writer,
        author: &RequestAuthor,
        change: &LinkChange,
    ) -> Result<Outcome, Rejection> {
        if change.is_internal() && !author.is_cluster {
            return Err(Rejection::invalid("only a server itself may send this change of a link"));
        }
        let name = change.link();
        let stored = self.links.get(name).map(|link| Link::clone(link));
        let stored = stored.ok_or_else(|| LinkRejection::Unknown(name.clone()));
        match change {
            LinkChange::Add(new) => self.add_link(w, new, stored.unwrap_or_default())?,
            LinkChange::Remove(_) => {
                stored?;
                self.drop_copy(name);
                self.links.rows.remove(name);
                w.emit(Change::Link(name.clone(), false));
            }
            LinkChange::SetIdentity { added, identity, .. } => {
                let link = stored?;
                if link.added != *added {
                    return Err(LinkRejection::Changed(name.clone()).into());
                }
                let identity = self.decryptable(name, identity)?;
                self.put_link(w, Link { identity, ..link });
            }
            LinkChange::Import(import) => self.import(w, import, stored?)?,
            LinkChange::Report(report) => self.report_link(w, report, stored?),
        }
        Ok(Outcome::LinkChanged)
    }

    fn add_link(&mut self, w: &mut Writer, new: &NewLink, before: Link) -> Result<(), Rejection> {
        self.check_new_link(&new.name, new.replaces)?;
        let link = Link {
            name: new.name.clone(),
            keep: new.keep,
            uses_wan_addresses: new.uses_wan_addresses,
            identity: self.decryptable(&new.name, &new.identity)?,
            added: w.index,
            version: w.index,
            is_complete: before.is_complete,
            problem: before.problem,
            current_at: before.current_at,
            ..Link::default()
        };
        self.put_link(w, link);
        Ok(())
    }

    /// A new data key removes the unused ones, perhaps after the identity was encrypted.
    fn decryptable(
        &self,
        link: &Arc<str>,
        identity: &EncryptedValue,
    ) -> Result<Option<EncryptedValue>, LinkRejection> {
        self.secrets.data_key(&identity.data_key).ok_or_else(|| LinkRejection::Changed(link.clone()))?;
        Ok(Some(identity.clone()))
    }

    fn import(&mut self, w: &mut Writer, import: &Import, mut link: Link) -> Result<(), LinkRejection> {
        if import.follows != link.version || link.former_cluster_ids.contains(&import.cluster_id) {
            return Err(LinkRejection::Changed(link.name));
        }
        let mut copy = self.links.copy(&link.name);
        let before = copy.bytes();
        import.removals.iter().for_each(|key| copy.remove(key));
        import.puts.iter().for_each(|row| copy.put(row.clone()));
        let share = Links::share(self.quota(), self.links.rows.len());
        if copy.bytes() > share.max(before) {
            return Err(LinkRejection::TooLarge { link: link.name, share });
        }
        *self.links.copy_mut(&link.name) = copy;
        let keys = import.puts.iter().map(|row| CopyKey::of(row)).chain(import.removals.iter().cloned());
        for service in keys.map(|key| key.service).collect::<BTreeSet<_>>() {
            w.emit(Change::Copy(link.name.clone(), service));
        }
        if link.cluster_id != import.cluster_id {
            let former = std::mem::replace(&mut link.cluster_id, import.cluster_id.clone());
            link.former_cluster_ids.extend(Some(former).filter(|id| !id.is_empty()));
            link.former_cluster_ids
                .drain(..link.former_cluster_ids.len().saturating_sub(limits::FORMER_CLUSTERS_MAX));
            link.exporter_index = Index(0);
        }
        link.exporter_index = link.exporter_index.max(import.exporter_index);
        (link.version, link.delays_removals) = (w.index, import.delays_removals);
        if import.completes && !link.is_complete {
            (link.is_complete, link.problem) = (true, None);
        }
        if link.is_complete && link.problem.is_none() {
            link.current_at = Some(w.wall);
        }
        self.put_link(w, link);
        Ok(())
    }

    fn report_link(&mut self, w: &mut Writer, report: &LinkReport, mut link: Link) {
        link.problem.clone_from(&report.problem);
        if let Some((at, round_trip)) = report.contact {
            (link.current_at, link.round_trip) = (Some(at), round_trip);
        }
        self.put_link(w, link);
    }

    /// Drops the copy of a link that has been down for too long. Its addresses may belong to others by now.
    pub(super) fn expire_link(&mut self, w: &mut Writer, name: &Arc<str>) {
        if let Some(link) = self.links.get(name).map(|link| Link::clone(link)) {
            self.drop_copy(name);
            self.put_link(w, Link { is_complete: false, version: w.index, ..link });
        }
    }

    /// Makes each link wait for a new snapshot, because the copies of a restored state may have any age.
    pub(super) fn resume_links(&mut self) {
        for link in self.links.all().map(|link| Link::clone(link)).collect::<Vec<_>>() {
            self.deadlines.clear(&DeadlineKey::Link(link.name.clone()));
            let link = Link { is_complete: false, problem: None, version: self.index, ..link };
            self.links.rows.put(link.name.clone(), link.into());
        }
    }

    /// Stores a link, with the deadline that its status has. Readers are woken only for what they can see.
    fn put_link(&mut self, w: &mut Writer, link: Link) {
        let deadline = DeadlineKey::Link(link.name.clone());
        let seen = |link: &Link| (link.added, link.status(), link.round_trip);
        let before = self.links.get(&link.name);
        if before.is_none_or(|before| seen(before) != seen(&link)) {
            w.emit(Change::Link(link.name.clone(), true));
        }
        if !link.is_complete || link.problem.is_none() {
            self.deadlines.clear(&deadline);
        } else if self.deadlines.get(&deadline).is_none() || link.added == w.index {
            self.deadlines.set(deadline, w.time.after(link.keep));
        }
        self.links.rows.put(link.name.clone(), link.into());
    }

    /// The topics of the copy leave no tombstones, because each read of a copy also depends on [`Topic::Links`].
    fn drop_copy(&mut self, name: &Arc<str>) {
        self.deadlines.clear(&DeadlineKey::Link(name.clone()));
        let copy = Arc::make_mut(&mut self.links.copies).remove(name);
        let services = copy.iter().flat_map(|copy| copy.services_after(&ServiceName::least()));
        for service in services.cloned().map(Some).chain([None]) {
            self.touched.live.remove(&Topic::Copy(name.clone(), service));
        }
    }
}

impl Rows for BTreeMap<Arc<str>, LinkCopy> {
    fn count(&self) -> usize {
        self.values().map(LinkCopy::len).sum()
    }

    fn digest(&self) -> u128 {
        self.values().map(|copy| copy.rows.digest()).fold(0, u128::wrapping_add)
    }

    fn bytes(&self) -> u64 {
        self.values().map(LinkCopy::bytes).sum()
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        self.values().flat_map(move |copy| copy.rows.encode(table))
    }
}
