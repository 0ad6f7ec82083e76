//! Processes of a migration, and the mirror's credentials on both sides.

use std::{io, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};
use spine_testbed::process::Signal;
use tokio::time::sleep;

use super::{
    FOLDERS, PAUSE, PREFIXES, ROOTS,
    old_registry::{OLD_DATA, OldRegistry, User},
    program::Program,
};
use crate::{
    client::{Consul, Failure, NodeClient},
    db::{self, READY_WITHIN},
    endpoint::Endpoint,
    history::Side,
};

/// Part of the line that the mirror logs when it has caught up with a root.
const UP_TO_DATE: &str = "the copies are up to date";
/// Longest time from the end of a program to its next start.
const RESTART_PAUSE: Duration = Duration::from_millis(700);
/// Accessor id of the mirror's token, on both sides.
const ACCESSOR: &str = "acce5500-0000-4000-8000-0000000000a1";

/// Running old registry and mirror. They end when this is dropped.
#[derive(Debug)]
pub struct Migration {
    pub(super) mirror: Program,
    pub(super) old: OldRegistry,
    servers: Vec<NodeClient>,
}

/// Rights of the mirror on one side.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rights {
    All,
    /// A folder of each prefix is denied. Consul leaves it out of lists, without a sign.
    Partial,
    /// Consul then answers that there are no keys.
    None,
}

impl Migration {
    /// Starts the old registry that the seed chooses, and the mirror. Waits for its first copy, so that the
    /// cluster skips its numbers before any workload begins. The logs go to `directory`.
    ///
    /// # Errors
    /// Consul or etcd is missing, or something doesn't work in time.
    pub async fn start(servers: &[Endpoint], seed: u64, directory: &Path) -> io::Result<Self> {
        let old = OldRegistry::start(seed, directory).await?;
        let clients: Vec<_> = servers.iter().map(NodeClient::new).collect();
        create_mirror_token(&clients[0].consul, r#"operator = "write""#).await?;
        let mut command = mirror_command(servers)?;
        old.name_in(&mut command, User::Mirror);
        command.env("SPINE_TOKEN", User::Mirror.secret()).args(ROOTS.map(|root| format!("--prefix={root}")));
        // The old registry always has access control, and the cluster may have none.
        command.arg("--public");
        command.arg("--export-dir").arg(directory.join(OLD_DATA));
        let mirror = Program::start("mirror", command, directory)?;
        if mirror.await_line(&mut 0, &[UP_TO_DATE], READY_WITHIN).await.is_none() {
            return Err(io::Error::other(format!("the mirror doesn't begin to copy:\n{}", mirror.log())));
        }
        Ok(Self { mirror, old, servers: clients })
    }

    /// Starts the programs again whenever they have ended. Never returns.
    pub(super) async fn keep_running(&self) {
        loop {
            sleep(RESTART_PAUSE).await;
            self.mirror.revive();
            self.old.program.revive();
        }
    }

    /// Changes the rights of the mirror, and repeats that until it is acknowledged.
    pub(super) async fn set_rights(&self, side: Side, rights: Rights) {
        for server in self.servers.iter().cycle() {
            let result = match side {
                Side::Old => self.old.set_rights(rights).await,
                Side::Spine => set_mirror_token(&server.consul, rights).await,
            };
            if result.is_ok() {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// Kills the mirror, so that it changes nothing while the servers are compared. Returns its panics.
    pub(super) fn end(&self) -> Vec<String> {
        self.mirror.signal(Signal::KILL);
        self.mirror.log().lines().filter(|line| line.contains("panicked at")).map(str::to_owned).collect()
    }
}

/// Returns the command `spine mirror`, with the rights of the clients.
pub(super) fn mirror_command(servers: &[Endpoint]) -> io::Result<Command> {
    let addresses: Vec<_> = servers.iter().map(|server| server.grpc.to_string()).collect();
    let mut command = Command::new(db::binary()?);
    command.arg("mirror").env("SPINE_ADDR", servers[0].access.with_scheme(&addresses.join(",")));
    servers[0].access.apply_to(&mut command);
    Ok(command)
}

/// Creates the mirror's token in Consul or Spine. `rule` is what it needs there beside the keys.
pub(super) async fn create_mirror_token(registry: &Consul, rule: &str) -> io::Result<()> {
    let keys = |prefix: &str, policy: &str| format!("key_prefix {prefix:?} {{ policy = {policy:?} }}\n");
    let allowed = ROOTS.map(|root| keys(root, "write")).concat() + rule;
    let denied = PREFIXES.map(|prefix| keys(&format!("{prefix}{}", FOLDERS[0]), "deny")).concat();
    for (path, body) in [
        ("/acl/policy", json!({"Name": "mirror", "Rules": allowed})),
        ("/acl/policy", json!({"Name": "mirror-denied", "Rules": denied})),
        ("/acl/token", token(Rights::All)),
    ] {
        registry.put_json(path, &body).await.map_err(|failure| io::Error::other(failure.into_text()))?;
    }
    Ok(())
}

pub(super) async fn set_mirror_token(registry: &Consul, rights: Rights) -> Result<(), String> {
    registry.put_json(&format!("/acl/token/{ACCESSOR}"), &token(rights)).await.map_err(Failure::into_text)
}

fn token(rights: Rights) -> Value {
    let names: &[&str] = match rights {
        Rights::All => &["mirror"],
        Rights::Partial => &["mirror", "mirror-denied"],
        Rights::None => &[],
    };
    let policies: Value = names.iter().map(|name| json!({"Name": name})).collect();
    json!({"AccessorID": ACCESSOR, "SecretID": User::Mirror.secret(), "Policies": policies})
}
