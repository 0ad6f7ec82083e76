//! File `founding` in a data directory: the node id, and the cluster that the server created with others or
//! joined. It is written before another server learns of its content.

use std::{io, path::Path, sync::Arc};

use prost::Message;
use spine_proto::internal::v1 as proto;
use spine_storage::{atomic_file::AtomicFile, files::Files};

use super::{
    bootstrap::ClusterBootstrap,
    identity::{self, Identity},
    wire::{bootstrap_message, message_bootstrap},
};
use crate::{
    raft::{
        roster::Roster,
        wire::{message_roster, roster_message},
    },
    world::rng::Rng,
};

const FILE: &str = "founding";

/// Content of the file `founding`.
#[derive(Clone, Debug)]
pub(crate) struct ClusterRecord {
    file: AtomicFile,
    /// Node id created for this directory.
    pub(crate) node: u64,
    /// Bootstrap that this server decided or adopted.
    pub(crate) bootstrap: Option<ClusterBootstrap>,
    /// Members of the cluster that this server joined, itself included.
    pub(crate) joined: Option<Roster>,
    /// True once the log was created. If the log is missing later, it was lost.
    pub(crate) has_log: bool,
}

impl ClusterRecord {
    /// Reads the record. `None` if there is no file.
    pub(crate) fn read(files: &Arc<dyn Files>, directory: &Path) -> io::Result<Option<Self>> {
        let file = AtomicFile::new(files.clone(), directory, FILE);
        let Some(bytes) = file.read()? else {
            return Ok(None);
        };
        let message = RecordMessage::decode(bytes).map_err(|_| file.damaged())?;
        let bootstrap = message.founding.map(message_bootstrap).transpose();
        let joined = message.joined.map(message_roster).transpose();
        Ok(Some(Self {
            node: message.node,
            bootstrap: bootstrap.map_err(|_| file.damaged())?,
            joined: joined.map_err(|_| file.damaged())?,
            has_log: message.begun,
            file,
        }))
    }

    /// Creates a record with a new node id. Durable on return.
    pub(crate) fn create(files: &Arc<dyn Files>, directory: &Path, rng: &dyn Rng) -> io::Result<Self> {
        let record = Self {
            file: AtomicFile::new(files.clone(), directory, FILE),
            node: identity::random_node_id(rng),
            bootstrap: None,
            joined: None,
            has_log: false,
        };
        record.write()?;
        Ok(record)
    }

    /// Identity of this directory in the cluster that it joined or created. `None` if there is none yet.
    pub(crate) fn identity(&self) -> Option<Identity> {
        if let Some(roster) = &self.joined {
            let cluster = roster.cluster;
            return Some(Identity { cluster, node: self.node });
        }
        self.bootstrap.as_ref()?.identity(self.node)
    }

    /// Stores the members of the cluster that this server joined. Durable on return.
    pub(crate) fn record_join(&mut self, roster: Roster) -> io::Result<()> {
        self.joined = Some(roster);
        self.write()
    }

    /// Stores the bootstrap. Durable on return.
    pub(crate) fn record_bootstrap(&mut self, bootstrap: ClusterBootstrap) -> io::Result<()> {
        if self.bootstrap.as_ref() == Some(&bootstrap) {
            return Ok(());
        }
        self.bootstrap = Some(bootstrap);
        self.write()
    }

    /// Stores that the log was created. Durable on return.
    pub(crate) fn record_log(&mut self) -> io::Result<()> {
        if self.has_log {
            return Ok(());
        }
        self.has_log = true;
        self.write()
    }

    fn write(&self) -> io::Result<()> {
        let message = RecordMessage {
            node: self.node,
            founding: self.bootstrap.as_ref().map(bootstrap_message),
            begun: self.has_log,
            joined: self.joined.as_ref().map(roster_message),
        };
        self.file.write(&message.encode_to_vec())
    }
}

#[derive(Clone, PartialEq, Message)]
struct RecordMessage {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(message, optional, tag = "2")]
    founding: Option<proto::Founding>,
    #[prost(bool, tag = "3")]
    begun: bool,
    #[prost(message, optional, tag = "4")]
    joined: Option<proto::Roster>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use spine_storage::files::OsFiles;

    use super::*;
    use crate::{raft::Peer, startup::identity::ClusterId, world::rng::OsRng};

    #[test]
    fn each_step_of_the_bootstrap_is_durable() {
        let directory = tempfile::tempdir().unwrap();
        let files: Arc<dyn Files> = Arc::new(OsFiles);
        let read = || ClusterRecord::read(&files, directory.path()).unwrap();
        assert!(read().is_none());
        let mut record = ClusterRecord::create(&files, directory.path(), &OsRng).unwrap();
        let again = read().unwrap();
        assert_eq!((again.node, again.bootstrap, again.has_log), (record.node, None, false));
        let peer = Peer { name: "a".to_owned(), address: "a:8300".to_owned() };
        let bootstrap = ClusterBootstrap {
            cluster: ClusterId(7),
            members: BTreeMap::from([(record.node, peer)]),
            rules: 3,
        };
        record.record_bootstrap(bootstrap.clone()).unwrap();
        record.record_log().unwrap();
        let again = read().unwrap();
        assert_eq!((again.node, again.bootstrap, again.has_log), (record.node, Some(bootstrap), true));
    }

    #[test]
    fn a_server_that_joined_has_an_identity_in_the_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let files: Arc<dyn Files> = Arc::new(OsFiles);
        let mut record = ClusterRecord::create(&files, directory.path(), &OsRng).unwrap();
        assert_eq!(record.identity(), None);
        let identity = Identity { cluster: ClusterId(7), node: record.node };
        let roster = Roster::alone(identity, Peer::default());
        record.record_join(roster.clone()).unwrap();
        let again = ClusterRecord::read(&files, directory.path()).unwrap().unwrap();
        assert_eq!((again.identity(), again.joined), (Some(identity), Some(roster)));
    }
}
