//! `spine recover`: starts a new cluster from the data of one server, after most voters of the old one were
//! lost.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::Serialize;
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_replica::{
    World,
    peer::Links,
    raft::{
        Timing,
        recovery::{self, ExpectedLoss, InspectedServer, Survivor, assess},
    },
    startup::{
        StartError,
        hello::{self, NoIntroduction},
        identity::ClusterId,
    },
};
use spine_storage::log::{LogError, LogOptions};

use super::{
    Printing, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
};

/// Attempts to reach each of the other servers, so that a slow one isn't mistaken for a stopped one.
const ATTEMPTS: u32 = 4;

/// Start a new cluster from the data of one stopped server, if most voters are lost permanently.
///
/// Writes that only the lost servers had are lost. First inspect every remaining server, and use the one with
/// the most recent log.
#[derive(Args, Debug)]
pub struct Recover {
    /// Data directory of the stopped server
    #[arg(long, env = "SPINE_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    /// Only show the content of the directory
    #[arg(long, conflicts_with_all = ["compare", "accept_loss"])]
    inspect: bool,
    /// Data of another remaining server: its data directory, or a file with the output of `--inspect -o json`
    #[arg(long, value_name = "DIR|FILE")]
    compare: Vec<PathBuf>,
    /// Execute the recovery: the id of the old cluster, as shown by --inspect
    #[arg(long, value_name = "CLUSTER-ID")]
    accept_loss: Option<ClusterId>,
    #[command(flatten)]
    printing: Printing,
}

impl Recover {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let world = World::real();
        let inspected = inspect(&world, &self.data_dir)?;
        if self.inspect {
            return print_report(streams, self.printing.output, inspected.survivor());
        }
        let compared = self.compare.iter().map(|path| survivor(&world, path));
        let compared = compared.collect::<Result<Vec<_>, _>>()?;
        let me = inspected.survivor().clone();
        let loss = assess(&me, &compared).map_err(|error| Failure::GuardFailed(error.to_string()))?;
        ensure_no_server_runs(&world, &me).await?;
        let Some(accepted) = self.accept_loss else {
            let preview = RecoveryPreview { survivor: &me, may_be_lost: loss_texts(&me, &loss) };
            print_report(streams, self.printing.output, &preview)?;
            return Err(Failure::GuardFailed(format!(
                "nothing was changed: to give cluster {} up and go on with what {} has, say --accept-loss {}",
                me.cluster, me.server, me.cluster
            )));
        };
        if accepted != me.cluster {
            return Err(Failure::GuardFailed(format!(
                "nothing was changed: {} is of cluster {}, and --accept-loss names {accepted}",
                self.data_dir.display(),
                me.cluster
            )));
        }
        let recovered = inspected
            .recover(&world, &self.data_dir, &LogOptions::default())
            .map_err(|error| failure(&error))?;
        let report = RecoveryReport {
            data_dir: self.data_dir.display().to_string(),
            server: me.server.clone(),
            cluster: recovered.identity.cluster,
            from_cluster: me.cluster,
            index: recovered.index,
            revision: recovered.revision,
            before: self.data_dir.join(recovered.aside).display().to_string(),
            may_be_lost: loss_texts(&me, &loss),
        };
        print_report(streams, self.printing.output, &report)
    }
}

fn inspect(world: &World, directory: &Path) -> Result<InspectedServer, Failure> {
    check_owner(directory)?;
    recovery::inspect(world, directory, LogOptions::default())
        .map_err(|error| failure(&error))?
        .ok_or_else(|| Failure::NotFound(format!("{} contains no data of a server", directory.display())))
}

/// Checks that the server can open the files that this command writes into its data directory.
pub(super) fn check_owner(directory: &Path) -> Result<(), Failure> {
    let Some(directory_is) = fs::metadata(directory).ok().filter(fs::Metadata::is_dir) else {
        return Err(Failure::NotFound(format!("{} is not a directory", directory.display())));
    };
    let owner = directory_is.uid();
    let user = rustix::process::geteuid().as_raw();
    if owner != user {
        return Err(Failure::GuardFailed(format!(
            "{} belongs to user {owner}, but this command runs as user {user}, and the server couldn't open its files: run it as {owner}",
            directory.display()
        )));
    }
    Ok(())
}

/// Reads the data of another remaining server, from its directory or from a file with the printed report.
fn survivor(world: &World, path: &Path) -> Result<Survivor, Failure> {
    if path.is_dir() {
        return inspect(world, path).map(|inspected| inspected.survivor().clone());
    }
    let text = spine_file::read_text(path, DOCUMENT_BYTES_MAX)
        .map_err(|error| Failure::NotFound(format!("can't read {}: {error}", path.display())))?;
    serde_json::from_str(&text).map_err(|error| {
        Failure::Other(format!(
            "{} does not hold what `spine recover --inspect -o json` prints: {error}",
            path.display()
        ))
    })
}

fn failure(error: &StartError) -> Failure {
    let damaged = matches!(error, StartError::Log(LogError::Damaged { .. }));
    if error.is_refusal() || damaged || matches!(error, StartError::InUse(_)) {
        Failure::GuardFailed(error.to_string())
    } else {
        Failure::Other(error.to_string())
    }
}

/// Fails if another server of the cluster runs. It may have more data, and the cluster may not be lost at
/// all.
async fn ensure_no_server_runs(world: &World, me: &Survivor) -> Result<(), Failure> {
    let links = Links::new(world.net.clone(), Timing::default());
    let addresses: BTreeSet<_> = me
        .members
        .iter()
        .filter(|member| member.node != me.node)
        .map(|member| member.peer_address.as_str())
        .collect();
    let asked = addresses.into_iter().map(|address| {
        let links = &links;
        async move {
            let mut answer = hello::ask_introduction(links, address).await;
            for _ in 1..ATTEMPTS {
                if !matches!(answer, Err(NoIntroduction::NoAnswer(_))) {
                    break;
                }
                answer = hello::ask_introduction(links, address).await;
            }
            (address, answer)
        }
    });
    for (address, answer) in futures::future::join_all(asked).await {
        match answer {
            Ok(other)
                if other.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.cluster == me.cluster) =>
            {
                return Err(Failure::GuardFailed(format!(
                    "{} of the same cluster runs and answers at {address}: if most voters can be started again, start them, \
                     and nothing is lost; if not, stop {} and compare it (--compare)",
                    other.name, other.name
                )));
            }
            // This command has no certificate, so it can't ask further.
            Err(NoIntroduction::TlsRequired(_)) => {
                return Err(Failure::GuardFailed(format!(
                    "a server runs at {address}, the address of a member, and answers only over TLS: if most voters can be \
                     started again, start them, and nothing is lost; if not, stop that server and compare it (--compare)"
                )));
            }
            Err(NoIntroduction::Refused(why)) => {
                return Err(Failure::GuardFailed(format!(
                    "a server runs at {address}, the address of a member, and refuses this release: {why}"
                )));
            }
            Ok(_) | Err(NoIntroduction::NoAnswer(_)) => {}
        }
    }
    Ok(())
}

impl Report for Survivor {
    fn facts(&self) -> Vec<Fact> {
        let or_none =
            |number: Option<u64>| number.map_or_else(|| "none".to_owned(), |number| number.to_string());
        let last = self.last.map_or_else(|| "none".to_owned(), |last| last.to_string());
        let mut facts = vec![
            Fact::new("server", &self.server),
            Fact::new("cluster", &self.cluster),
            Fact::new("node", &format!("{:016x}", self.node)),
            Fact::new("starts", &self.starts),
            Fact::new("term", &or_none(self.term)),
            Fact::new("log ends at", &last),
            Fact::new("known committed", &or_none(self.committed)),
            Fact::new("checkpoint", &or_none(self.checkpoint)),
            Fact::new("index", &self.index),
            Fact::new("revision", &self.revision),
            Fact::new("last write", self.last_write.as_deref().unwrap_or("not in the log")),
        ];
        facts.extend(self.members.iter().map(|member| {
            let role = if member.votes { "voter" } else { "learner" };
            let said = match member.said.and_then(|said| said.committed) {
                _ if member.node == self.node => ", this one".to_owned(),
                Some(committed) => format!(", had committed {committed}"),
                None => String::new(),
            };
            Fact::new(role, &format!("{} at {}{said}", member.server, member.peer_address))
        }));
        facts
    }
}

/// Report before a recovery: the server's data and what may be lost.
#[derive(Debug, Serialize)]
struct RecoveryPreview<'a> {
    #[serde(flatten)]
    survivor: &'a Survivor,
    may_be_lost: Vec<String>,
}

impl Report for RecoveryPreview<'_> {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = self.survivor.facts();
        facts.extend(self.may_be_lost.iter().map(|text| Fact::new("may be lost", text)));
        facts
    }
}

/// Describes the writes that may be lost, or may still take effect.
fn loss_texts(me: &Survivor, loss: &ExpectedLoss) -> Vec<String> {
    let mut loss_texts = Vec::new();
    let when = me.last_write.as_deref().unwrap_or("before its last checkpoint");
    let last = me.last.map_or(0, |last| last.index);
    loss_texts.push(format!(
        "what the others acknowledged after position {last}, which {} wrote {when}, is lost",
        me.server
    ));
    if let Some((other, entries)) = &loss.missing {
        loss_texts.push(format!("of these, {other} had reported {entries} more committed entries"));
    }
    if !loss.unseen.is_empty() {
        loss_texts.push(format!(
            "not compared: {}; compare each of these that still exists, because it may have more data",
            loss.unseen.join(", ")
        ));
    }
    if loss.unconfirmed > 0 {
        loss_texts.push(format!(
            "kept: {} entries at the end of the log that are not known to be committed; a write with an unknown outcome may \
             still take effect",
            loss.unconfirmed
        ));
    }
    loss_texts
}

/// Report after a recovery.
#[derive(Debug, Serialize)]
struct RecoveryReport {
    data_dir: String,
    server: String,
    cluster: ClusterId,
    from_cluster: ClusterId,
    index: u64,
    revision: u64,
    before: String,
    may_be_lost: Vec<String>,
}

impl Report for RecoveryReport {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![
            Fact::new("data directory", &self.data_dir),
            Fact::new("server", &self.server),
            Fact::new("cluster", &self.cluster),
            Fact::new("from cluster", &self.from_cluster),
            Fact::new("index", &self.index),
            Fact::new("revision", &self.revision),
        ];
        facts.extend(self.may_be_lost.iter().map(|text| Fact::new("may be lost", text)));
        facts.extend([
            Fact::new("as it was", &format!("{}; remove it when all is well", self.before)),
            Fact::new("next", &format!("start {} as before", self.server)),
            Fact::new(
                "other servers",
                &format!(
                    "move their data directories away, then run `spine join` with an invitation, or the peer address of {}",
                    self.server
                ),
            ),
        ]);
        facts
    }
}
