//! `spine governance replace-root`: requests a new key for the root authority on the machine of a server.

use std::path::{Path, PathBuf};

use clap::Args;
use spine_grant::PublicKey;
use spine_replica::{World, condition::root_key::RootKeyFile};

use crate::{Streams, exit::Failure, recover::check_owner};

/// Subdirectory that every data directory has.
const CHECKPOINT: &str = "checkpoint";

/// Options of `spine governance replace-root`.
#[derive(Args, Debug)]
pub(super) struct ReplaceRoot {
    /// Data directory of the server on this machine
    #[arg(long, env = "SPINE_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    /// File with the new public key, which `spine governance init` makes
    #[arg(long, value_name = "PUBFILE", required_unless_present = "cancel")]
    key: Option<PathBuf>,
    /// Withdraw the request on this machine
    #[arg(long, conflicts_with = "key")]
    cancel: bool,
}

impl ReplaceRoot {
    /// Writes the request into the data directory, or removes it. The server may run or not.
    pub(super) fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let key = self.key.as_deref().map(PublicKey::read).transpose();
        let key = key.map_err(super::failed)?;
        check_directory(&self.data_dir)?;
        let world = World::real();
        let file = RootKeyFile::new(world.files, &self.data_dir, world.raft_home);
        let Some(key) = key else {
            file.remove()?;
            return Ok(writeln!(streams.out, "withdrawn: this server requests no new root key")?);
        };
        file.write(key.to_bytes())?;
        let line = format!(
            "requested: root authority with key {}. It is replaced once most servers have this request: run the same command on \
             their machines",
            key.id()
        );
        Ok(writeln!(streams.out, "{line}")?)
    }
}

fn check_directory(directory: &Path) -> Result<(), Failure> {
    check_owner(directory)?;
    if directory.join(CHECKPOINT).is_dir() {
        return Ok(());
    }
    Err(Failure::NotFound(format!(
        "{} contains no data of a server: name the --data-dir with which the server was started",
        directory.display()
    )))
}
