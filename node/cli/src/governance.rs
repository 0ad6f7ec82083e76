//! `spine governance`: shows and changes which requests need rights.

mod init;
mod replace_root;
mod switch;

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use spine_client::proto as v1;
use spine_core::{
    WallTime,
    access::{self, AccessSettings},
};

use super::{
    Connection, Printing, Streams,
    exit::Failure,
    facts::{self, Fact, Report},
    grant,
};

/// Show or change which requests need a credential.
#[derive(Args, Debug)]
pub struct Governance {
    #[command(subcommand)]
    command: Option<GovernanceCommand>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum GovernanceCommand {
    /// Set the mode of the whole cluster
    ///
    /// The command says first what would stop. It refuses a mode below the --governance of a server, which would go on
    /// enforcing that.
    Mode {
        /// Requests that need rights
        mode: Mode,
        /// Refuse nothing, and only count and log what the mode would refuse. A dry run can begin only in
        /// the mode open
        #[arg(long)]
        dry_run: bool,
        /// With the mode all: let everybody find services, with any credential or none. `spine init` begins so
        #[arg(long)]
        keep_discovery: bool,
        /// Don't ask before something stops, or access control is turned off
        #[arg(long)]
        yes: bool,
    },
    /// Make the key pair of an authority: root.key signs grants, and root.pub verifies them
    Init(init::Init),
    /// Refuse all grants that were issued before a time, such as 2026-12-24T08:00:00Z, or none
    RefuseGrantsBefore {
        /// Time by the clock of the issuer, or `none`
        #[arg(value_parser = grants_before)]
        time: WallTime,
    },
    /// Replace the root authority after its key was lost. Run this on the machines of most servers
    ///
    /// The grants of the old key end once most servers have the same request. Nothing else is asked for, so
    /// only the user as whom the server runs can do this.
    ReplaceRoot(replace_root::ReplaceRoot),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// None: every client may do everything
    Open,
    /// Writes, and reads of credentials
    Writes,
    /// All
    All,
}

pub(super) use self::{
    init::failed,
    switch::{enforced, is_stricter},
};

/// Settings of the cluster.
#[derive(Serialize)]
struct GovernanceReport {
    mode: &'static str,
    public_discovery: bool,
    dry_run: bool,
    bootstrapped: bool,
    /// Time before which no accepted grant was issued. `None`: grants of any time are accepted.
    grants_accepted_from: Option<String>,
}

impl Report for GovernanceReport {
    fn facts(&self) -> Vec<Fact> {
        let dry_run = if self.dry_run { " (dry run: nothing is refused)" } else { "" };
        let discovery = if self.public_discovery { " --keep-discovery" } else { "" };
        let token = if self.bootstrapped {
            "created"
        } else {
            "none yet; create it: curl -X PUT http://SERVER:8500/v1/acl/bootstrap"
        };
        let mut facts = vec![
            Fact::new("mode", &format!("{}{discovery}{dry_run}", self.mode)),
            Fact::new("first management token", token),
        ];
        facts.extend(
            self.grants_accepted_from
                .as_ref()
                .map(|time| Fact::new("refused grants", &format!("those issued before {time}"))),
        );
        facts
    }
}

impl Governance {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let command = match self.command {
            Some(GovernanceCommand::Init(init)) => return init.run(streams, self.printing.output),
            Some(GovernanceCommand::ReplaceRoot(replace)) => return replace.run(streams),
            command => command,
        };
        let client = self.connection.client(streams).await?;
        let governance = &client.governance;
        match command {
            Some(GovernanceCommand::Mode { mode, dry_run, keep_discovery, yes }) => {
                let change = ModeChange { mode, dry_run, keep_discovery };
                change.make(&self.connection, &client, yes, streams).await?;
            }
            Some(GovernanceCommand::RefuseGrantsBefore { time }) => {
                governance.refuse_grants_before(time.0).await?;
            }
            Some(GovernanceCommand::Init(_) | GovernanceCommand::ReplaceRoot(_)) | None => {}
        }
        let status = governance.status().await?;
        let report = GovernanceReport {
            mode: match status.mode() {
                v1::GovernanceMode::Writes => "writes",
                v1::GovernanceMode::All => "all",
                v1::GovernanceMode::Open | v1::GovernanceMode::Unspecified => "open",
            },
            public_discovery: status.public_discovery(),
            dry_run: status.dry_run,
            bootstrapped: status.bootstrapped,
            grants_accepted_from: (status.grants_accepted_from_ms > 0)
                .then(|| WallTime(status.grants_accepted_from_ms).to_string()),
        };
        facts::print_report(streams, self.printing.output, &report)
    }
}

/// Change of the mode.
struct ModeChange {
    mode: Mode,
    dry_run: bool,
    keep_discovery: bool,
}

impl ModeChange {
    async fn make(
        self,
        connection: &Connection,
        client: &spine_client::Client,
        yes: bool,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let Self { mode, dry_run, keep_discovery } = self;
        let (sent, mode) = match mode {
            Mode::Open => (v1::GovernanceMode::Open, access::Mode::Open),
            Mode::Writes => (v1::GovernanceMode::Writes, access::Mode::Writes),
            Mode::All => (v1::GovernanceMode::All, access::Mode::All),
        };
        if keep_discovery && mode != access::Mode::All {
            return Err(Failure::Usage(
                "only the mode all hides services: leave out --keep-discovery".into(),
            ));
        }
        let present = client.governance.status().await?;
        let (from, to) = (enforced(&present), switch::settings(mode, keep_discovery));
        if dry_run && from.is_enforced() {
            return Err(Failure::GuardFailed(AccessSettings::DRY_RUN_REFUSAL.into()));
        }
        if from.is_enforced() && !to.is_enforced() {
            confirm_no_protection(yes, streams)?;
        }
        if from.is_stricter_than(&to) {
            switch::check_servers(connection, client, &to).await?;
        }
        let mut effects = switch::what_stops(client, &from, &to).await;
        if present.mode() == v1::GovernanceMode::Open && to.is_enforced() && !dry_run {
            let effect = "writes without a credential will be refused, heartbeats too; to see first who sends them, add --dry-run";
            effects.insert(0, effect.to_owned());
        }
        if from.mode == access::Mode::All && mode == access::Mode::Writes {
            effects.push("everybody who reaches a port will read every key".to_owned());
        }
        // A dry run stops nothing yet.
        streams.announce(&effects, yes || dry_run)?;
        if keep_discovery {
            return Ok(client.governance.set_public_discovery(dry_run).await?);
        }
        client.governance.set_mode(sent, dry_run).await?;
        if mode == access::Mode::Writes && !dry_run {
            switch::record_choice_of_writes(connection, client).await?;
        }
        Ok(())
    }
}

/// Warns that access control ends, and asks on a terminal. Scripts that lower the mode keep working.
fn confirm_no_protection(yes: bool, streams: &mut Streams<'_>) -> Result<(), Failure> {
    writeln!(
        streams.err,
        "warning: this turns access control off: every client may then write, read secrets and create tokens"
    )?;
    if !yes && streams.terminal && !streams.confirm("Go on?")? {
        return Err(Failure::Other("the mode wasn't changed".into()));
    }
    Ok(())
}

/// Parses a time, or `none` for the earliest one.
fn grants_before(text: &str) -> Result<WallTime, &'static str> {
    match text {
        "none" => Ok(WallTime(0)),
        _ => grant::time(text),
    }
}
