//! Readers that public discovery will refuse, noted while a cluster awaits it. `spine upgrade status` names them.

use std::{collections::BTreeMap, net::SocketAddr};

use parking_lot::Mutex;
use spine_core::{
    State, Topic,
    access::{Mode, Need, Reader},
};

use super::{AccessControl, Sender, principal, reading::NO_ROWS};
use crate::limits::{FUTURE_NEEDS_MAX, FUTURE_REFUSALS_MAX};

/// First needs that each reader lacks, by the reader's description.
#[derive(Default)]
pub(super) struct FutureRefusals(Mutex<BTreeMap<String, Vec<Need>>>);

impl AccessControl {
    /// Readers since this server's start that will be refused, each with the rights that it lacks.
    pub fn future_refusals(&self) -> Vec<String> {
        let readers = self.future_refusals.0.lock();
        let describe = |(reader, needs): (&String, &Vec<Need>)| {
            let more = if needs.len() == FUTURE_NEEDS_MAX { ", and maybe more" } else { "" };
            let needs: Vec<_> = needs.iter().map(ToString::to_string).collect();
            format!("{reader}, which may not {}{more}", needs.join(", "))
        };
        readers.iter().map(describe).collect()
    }

    /// Notes the sender of a query with this interest, if it will be refused. `refusal` asks the query.
    pub(crate) fn note_future_reads(
        &self,
        state: &State,
        sender: Sender<'_>,
        refusal: &dyn Fn(&State, &Reader<'_>) -> Option<Need>,
        interest: &[Topic],
    ) {
        let holder = self.holders.find(state, sender);
        let reader = Reader::new(Mode::All, principal(&holder).ok().map(|principal| &*principal.rules));
        let refused = refusal(&NO_ROWS, &reader);
        // Lists leave rows out instead. Many lookups wait for these two topics, although they show nothing private.
        let is_exact = |topic: &&Topic| !matches!(topic, Topic::All | Topic::ConfigEntries);
        let listed = interest.iter().filter(is_exact).filter_map(Topic::private_need);
        self.note_future_needs(state, sender, refused.into_iter().chain(listed));
    }

    /// Notes the sender of a request with these needs, if it will be refused. Public discovery meets none of them.
    pub(super) fn note_future_needs(
        &self,
        state: &State,
        sender: Sender<'_>,
        needs: impl Iterator<Item = Need>,
    ) {
        if !state.awaits_public_discovery() || sender.dialect.is_cluster() {
            return;
        }
        // Without an address the server itself reads, as for DNS.
        let Some(peer) = sender.peer else { return };
        let mode = state.governance().settings().content.mode;
        let mut needs = needs.filter(|need| !mode.requires(need)).peekable();
        if needs.peek().is_none() {
            return;
        }
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder).ok();
        let Some(need) = needs.find(|need| !principal.is_some_and(|it| it.rules.allows_any(need))) else {
            return;
        };
        let host = peer.parse().map_or_else(|_| peer.to_string(), |peer: SocketAddr| peer.ip().to_string());
        let reader = match self.name_of(state, sender) {
            Some(name) => format!("{name} at {host}"),
            None => format!("a client without a valid credential at {host}"),
        };
        let mut readers = self.future_refusals.0.lock();
        if readers.len() < FUTURE_REFUSALS_MAX || readers.contains_key(&reader) {
            let needs = readers.entry(reader).or_default();
            if needs.len() < FUTURE_NEEDS_MAX && !needs.contains(&need) {
                needs.push(need);
            }
        }
    }
}
