//! Confirmation of a link's copy for a consistent read. Only the leader hears the exporter, so the others ask it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use spine_proto::internal::v1::{self as proto, forward_client::ForwardClient};
use tokio::time::Instant;

use super::NodeRegistry;
use crate::peer::Lane;

/// Time for the leader's answer. The reader asks again.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl NodeRegistry {
    /// Milliseconds since each link's copy was last known to have all of its exporter's writes.
    pub(crate) fn link_ages(&self) -> BTreeMap<String, u64> {
        // Rounded up, so that no copy looks newer than it is.
        let age = |at: Instant| u64::try_from(at.elapsed().as_millis() + 1).unwrap_or(u64::MAX);
        self.hub
            .link_confirmations()
            .all()
            .into_iter()
            .map(|(name, at)| (name.to_string(), age(at)))
            .collect()
    }

    /// Learns the leader's confirmations, unless this node leads.
    pub(super) async fn fetch_link_confirmations(&self) {
        let leader = self.consensus.leader().borrow().clone();
        let Some(leader) = leader.filter(|leader| leader.id != self.settings.identity.node) else { return };
        let request = proto::LinkAgesRequest { header: Some(self.members.me.header(leader.id)) };
        let asked = Instant::now();
        let call = async |channel| ForwardClient::new(channel).link_ages(request).await;
        let answer = self.members.links.call(Lane::Hello, &leader.peer_address, ANSWER_WITHIN, call).await;
        for (name, age_ms) in answer.into_iter().flat_map(|answer| answer.ages_ms) {
            if let Some(at) = asked.checked_sub(Duration::from_millis(age_ms)) {
                self.hub.link_confirmations().record(&Arc::from(name), at);
            }
        }
    }
}
