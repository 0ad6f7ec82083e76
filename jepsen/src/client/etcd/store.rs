//! Calls of etcd's API that concern the whole store: its history, its status and its content.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use spine_etcd_proto::etcdserverpb::{
    CompactionRequest, RangeRequest, StatusRequest, maintenance_client::MaintenanceClient,
};

use super::{Etcd, message, revision, within};
use crate::{
    client::{DEADLINE, Failure},
    history::Observation,
};

impl Etcd {
    /// Removes the history before a revision.
    pub(crate) async fn compact(&self, revision: u64) -> Result<(), Failure> {
        let request = CompactionRequest { revision: revision.cast_signed(), physical: false };
        message(self.kv().compact(self.request(request)).await).map(drop)
    }

    /// Returns whether a linearizable read at a revision is refused, because that is compacted.
    pub(crate) async fn is_compacted(&self, revision: u64) -> Result<bool, Failure> {
        let request = RangeRequest {
            key: "nothing".into(),
            revision: revision.cast_signed(),
            ..RangeRequest::default()
        };
        match self.kv().range(self.request(request)).await {
            Err(status) if status.message().ends_with("required revision has been compacted") => Ok(true),
            result => message(result).map(|_| false),
        }
    }

    /// Returns the status of the server, with its revision as the index. etcd responds only once it is ready.
    pub(crate) async fn status(&self) -> Option<Observation> {
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        let status = message(maintenance.status(self.request(StatusRequest {})).await).ok()?;
        Some(Observation::Status {
            term: status.raft_term,
            index: revision(status.header),
            leader: if status.leader == 0 { String::new() } else { format!("{:x}", status.leader) },
            ready: true,
        })
    }

    /// Returns the revision of the server, and a checksum over all its keys. The read is linearizable unless
    /// it is `stale`.
    pub(crate) async fn content(&self, stale: bool) -> Option<(u64, u64)> {
        let all = Bytes::from_static(&[0]);
        let request =
            RangeRequest { key: all.clone(), range_end: all, serializable: stale, ..RangeRequest::default() };
        let mut keys = self.kv().max_decoding_message_size(usize::MAX);
        let answer = message(within(DEADLINE, keys.range(self.request(request))).await.ok()?).ok()?;
        let mut hasher = DefaultHasher::new();
        for kv in &answer.kvs {
            (&kv.key, &kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease).hash(&mut hasher);
        }
        Some((revision(answer.header), hasher.finish()))
    }
}
