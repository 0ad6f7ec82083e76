//! Execution of the updates of etcd's API, and the effect of its alarms.

use std::sync::Arc;

use super::State;
use crate::{
    access::{SecretHash, UserLogin},
    command::{Command, Dialect, MemberStatus, Request},
    deadline::DeadlineKey,
    etcd::{AlarmKind, Announcement, EtcdCluster, EtcdRejection, EtcdUpdate},
    event::{Change, Delta, Event},
    limits,
    outcome::{Outcome, Rejection},
    replay,
    time::Time,
    writer::Writer,
};

impl State {
    /// Announced members and alarms.
    pub fn etcd_cluster(&self) -> &Arc<EtcdCluster> {
        &self.settings.etcd
    }

    /// Holder of a user's token, and the time at which the token ends.
    pub(crate) fn user_token(&self, secret: SecretHash) -> Option<(UserLogin, Time)> {
        let login = self.user_tokens.get(&secret)?.clone();
        Some((login, self.deadlines.get(&DeadlineKey::UserToken(secret))?))
    }

    pub(super) fn update_etcd(&mut self, w: &mut Writer, update: &EtcdUpdate) -> Result<Outcome, Rejection> {
        match update {
            EtcdUpdate::GrantLongLease(grant) => return self.open_lease(w, grant.id, Some(grant.ttl), None),
            EtcdUpdate::AnnounceMember { id, peer_urls, is_learner } => {
                self.check_new_member(*id, *is_learner)?;
                let announcement =
                    Announcement { peer_urls: peer_urls.clone(), is_learner: *is_learner, node: None };
                self.announce(*id, announcement)?;
            }
            EtcdUpdate::MoveMember { id, peer_urls } => {
                let mut announcement = self.announcement(*id)?;
                announcement.peer_urls.clone_from(peer_urls);
                self.announce(*id, announcement)?;
            }
            EtcdUpdate::PromoteMember(id) => {
                let mut announcement = self.announcement(*id)?;
                if !std::mem::take(&mut announcement.is_learner) {
                    return Err(EtcdRejection::NotLearner.into());
                }
                announcement.node.ok_or(EtcdRejection::LearnerNotReady)?;
                Arc::make_mut(&mut self.settings.etcd).announced.insert(*id, announcement);
            }
            EtcdUpdate::WithdrawMember(id) => {
                if self.announcement(*id)?.node.is_some() {
                    return Err(Rejection::invalid("the member has joined meanwhile; remove it again"));
                }
                Arc::make_mut(&mut self.settings.etcd).announced.remove(id);
            }
            EtcdUpdate::RaiseAlarm(alarm) => {
                let alarms = &mut Arc::make_mut(&mut self.settings.etcd).alarms;
                if !alarms.contains(alarm) && alarms.len() >= limits::ALARMS_MAX {
                    return Err(Rejection::too_many("alarms", limits::ALARMS_MAX));
                }
                alarms.insert(*alarm);
            }
            EtcdUpdate::DisarmAlarm(alarm) => {
                Arc::make_mut(&mut self.settings.etcd).alarms.remove(alarm);
            }
            EtcdUpdate::KeepToken { secret, login, ttl } => {
                if !self.user_tokens.contains(secret) && self.user_tokens.len() >= limits::TOKENS_MAX {
                    return Err(Rejection::too_many("tokens of users", limits::TOKENS_MAX));
                }
                self.user_tokens.put(*secret, login.clone());
                self.deadlines.set(DeadlineKey::UserToken(*secret), w.time.after(*ttl));
            }
        }
        Ok(Outcome::EtcdUpdated)
    }

    /// Announcement of a member. A server that joined without one gets an empty one.
    fn announcement(&self, id: u64) -> Result<Announcement, EtcdRejection> {
        let cluster = &self.settings.etcd;
        let unannounced = || {
            let member = self.members().find(|member| cluster.member_id(member.id) == id)?;
            Some(Announcement { node: Some(member.id), ..Announcement::default() })
        };
        let found = cluster.announced.get(&id).cloned().or_else(unannounced);
        found.ok_or(EtcdRejection::MemberNotFound)
    }

    fn check_new_member(&self, id: u64, is_learner: bool) -> Result<(), Rejection> {
        let announced = &self.settings.etcd.announced;
        if self.announcement(id).is_ok() {
            return Err(EtcdRejection::MemberExists.into());
        }
        if announced.len() >= limits::MEMBERS_MAX {
            return Err(Rejection::too_many("announced members", limits::MEMBERS_MAX));
        }
        if is_learner && announced.values().any(|other| other.is_learner) {
            return Err(EtcdRejection::TooManyLearners.into());
        }
        // An announcement can't cost the quorum: the server gets its vote only once it has caught up.
        let mut statuses = self.members().map(|member| self.liveness_of(&member.name).status);
        if !self.had(replay::ANNOUNCEMENTS_IGNORE_FAILURES)
            && statuses.any(|status| status == MemberStatus::Failed)
        {
            return Err(EtcdRejection::Unhealthy.into());
        }
        Ok(())
    }

    /// Stores an announcement, unless another member has one of its addresses.
    fn announce(&mut self, id: u64, announcement: Announcement) -> Result<(), EtcdRejection> {
        let announced = self.settings.etcd.announced.iter().filter(|(other, _)| **other != id);
        let running = self.members().filter(|member| Some(member.id) != announcement.node);
        let is_taken = announced
            .flat_map(|(_, other)| other.addresses())
            .chain(running.map(|member| &*member.peer_address))
            .any(|address| announcement.names(address));
        if is_taken {
            return Err(EtcdRejection::PeerUrlExists);
        }
        Arc::make_mut(&mut self.settings.etcd).announced.insert(id, announcement);
        Ok(())
    }

    /// Updates the announcements of the servers that have joined, moved or left.
    pub(super) fn follow_members(&mut self, events: &[Event]) {
        if self.settings.etcd.announced.is_empty() {
            return;
        }
        for event in events {
            if let Change::Member(_, Delta { before, after }) = &event.change {
                Arc::make_mut(&mut self.settings.etcd).record_member(before.as_deref(), after.as_deref());
            }
        }
    }

    /// Rejects the requests of etcd's API that an operator's alarm forbids.
    pub(super) fn check_alarms(&self, request: &Request) -> Result<(), Rejection> {
        let is_administration = match &request.command {
            Command::Etcd(update) => update.setting().is_some(),
            command => matches!(command, Command::Governance(_) | Command::Operation(_)),
        };
        if request.authorization.author.dialect != Dialect::Etcd || is_administration {
            return Ok(());
        }
        self.check_not_corrupt()?;
        if self.settings.etcd.has_alarm(AlarmKind::NoSpace) && self.is_growth(&request.command) {
            return Err(EtcdRejection::NoSpace.into());
        }
        Ok(())
    }

    pub(crate) fn check_not_corrupt(&self) -> Result<(), Rejection> {
        if self.settings.etcd.has_alarm(AlarmKind::Corrupt) {
            return Err(EtcdRejection::Corrupt.into());
        }
        Ok(())
    }
}
