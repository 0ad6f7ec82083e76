//! `spine invite`: makes, lists and revokes the invitations with which servers, hosts and operators join.

use std::{fmt::Write as _, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::{Client, proto as v1};
use spine_core::WallTime;
use spine_identity::{Role, write_private};
use spine_model::objects::Token;
use spine_replica::world::clock::{Clock, OsClock};

use crate::{
    Connection, Format, Printing, Streams,
    exit::Failure,
    grant,
    identity::departure::{Departure, KeptGrants},
    items::stored,
    link,
    print::{self, Row},
};

/// Policy of an operator whose invitation names none.
const MANAGEMENT: &str = "global-management";

/// Invite a server, a host, an operator or another cluster
#[derive(Args, Debug)]
pub struct Invite {
    #[command(subcommand)]
    command: InviteCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum InviteCommand {
    /// Print an invitation for `spine join`
    Server(Terms),
    /// Print an invitation for `spine agent --join`
    #[command(alias = "agent")]
    Host(Terms),
    /// Print an invitation for `spine context add`
    Operator {
        #[command(flatten)]
        terms: Terms,
        /// Team of which the operator becomes a member; may be repeated
        #[arg(long = "team", value_name = "NAME")]
        teams: Vec<String>,
        #[command(flatten)]
        kept: KeptGrants,
    },
    /// Print an invitation for `spine link add`, with which another cluster copies services of this one
    Cluster(ClusterTerms),
    /// List the invitations, with those that have ended recently
    List,
    /// Revoke an invitation. Servers, hosts and operators that have used it stay
    Revoke {
        /// ID of the invitation
        id: String,
    },
}

#[derive(Args, Debug)]
struct Terms {
    /// Name that the server, host or operator must join with, or a prefix with * at its end [default: any]
    #[arg(long)]
    name: Option<String>,
    /// Policy for the host or operator that joins; may be repeated [default for an operator
    /// without a team: global-management]
    #[arg(long = "policy", value_name = "NAME")]
    policies: Vec<String>,
    /// Time until it expires. For hosts with --name it may be never
    #[arg(long, default_value = "1h", value_parser = ttl_ms, value_name = "TIME")]
    ttl: u64,
    /// Number of times that it can be used. For hosts with --name it may be unlimited
    #[arg(long, default_value = "1", value_parser = uses, value_name = "NUMBER")]
    uses: u32,
    /// Allow joining with a name that is in use. The present holder of the name loses its identity
    #[arg(long, requires = "name")]
    replace: bool,
    /// Write the invitation to this file, which only you can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[arg(skip)]
    exports: Vec<String>,
}

#[derive(Args, Debug)]
struct ClusterTerms {
    /// Name by which this cluster knows the other one
    #[arg(long)]
    name: String,
    /// Names of the services that it gets, and prefixes with * at their end
    #[arg(long, required = true, value_name = "NAME,…", value_delimiter = ',', value_parser = link::pattern)]
    services: Vec<String>,
    /// Time until it expires
    #[arg(long, default_value = "1h", value_parser = ttl_ms, value_name = "TIME")]
    ttl: u64,
    /// Allow a name that is in use. The present link of that name goes down
    #[arg(long)]
    replace: bool,
    /// Write the invitation to this file, which only you can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl Invite {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let format = self.printing.output;
        match self.command {
            InviteCommand::Server(terms) => {
                terms.invite(Role::Server, Vec::new(), &client, format, streams).await
            }
            InviteCommand::Host(terms) => {
                terms.invite(Role::Host, Vec::new(), &client, format, streams).await
            }
            InviteCommand::Operator { mut terms, teams, kept } => {
                for team in teams {
                    let missing =
                        || Failure::NotFound(format!("there is no team {team:?}; spine team list shows all"));
                    terms.policies.push(policy_of_team(&client, &team).await?.ok_or_else(missing)?);
                }
                terms.inherit_policies(&client).await?;
                let kept = terms.kept_grants(&kept, &self.connection, &client, streams).await?;
                terms.invite(Role::Operator, kept, &client, format, streams).await
            }
            InviteCommand::Cluster(ClusterTerms { name, services, ttl, replace, out }) => {
                link::warn_of_unused(&client, &services, streams).await?;
                let terms = Terms {
                    name: Some(name),
                    policies: Vec::new(),
                    ttl,
                    uses: 1,
                    replace,
                    out,
                    exports: services,
                };
                terms.invite(Role::Cluster, Vec::new(), &client, format, streams).await
            }
            InviteCommand::List => {
                let invitations = client.identities().invitations().await?;
                let rows: Vec<_> = invitations.into_iter().map(InvitationRow::of).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            InviteCommand::Revoke { id } => {
                if spine_identity::Invitation::is_meant_by(&id) {
                    return Err(Failure::Usage(
                        "give the ID of the invitation, which `spine invite list` shows".into(),
                    ));
                }
                client.identities().revoke_invitation(&id).await.map_err(Failure::or_not_found)?;
                Ok(writeln!(streams.out, "revoked the invitation {id}")?)
            }
        }
    }
}

impl Terms {
    /// Gives the newcomer the policies of the operator whom it replaces, unless it has its own.
    async fn inherit_policies(&mut self, client: &Client) -> Result<(), Failure> {
        let Some(name) = self.name.as_ref().filter(|_| self.replace && self.policies.is_empty()) else {
            return Ok(());
        };
        let unknown =
            || Failure::Usage(format!("the policies of {name} aren't known; name them with --policy"));
        let described = match client.identities().describe_operator(name).await {
            Err(spine_client::Error::Refused(refusal)) if refusal.code == "unknown_identity" => return Ok(()),
            Err(spine_client::Error::Refused(_)) => return Err(unknown()),
            described => described?,
        };
        let Some(identity) = described.identity.filter(|identity| !identity.revoked) else { return Ok(()) };
        let token = client.objects().get(v1::ObjectKind::Token, &identity.token_accessor).await?;
        let token = token.as_ref().and_then(stored::<Token>).map_or_default(|token| token.object);
        self.policies = token.policies.into_iter().map(|link| link.name).collect();
        for role in token.roles {
            self.policies.extend(policy_of_team(client, &role.id).await.ok().flatten());
        }
        if self.policies.is_empty() {
            return Err(unknown());
        }
        Ok(())
    }

    /// Grants that outlive the operator whom the newcomer replaces. Warns of the others.
    async fn kept_grants(
        &self,
        options: &KeptGrants,
        connection: &Connection,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<Vec<bytes::Bytes>, Failure> {
        let Some(name) = self.name.as_ref().filter(|_| self.replace) else {
            let problem = || Failure::Usage("grants are kept only with --replace".into());
            return options.is_empty().then(Vec::new).ok_or_else(problem);
        };
        let departure = match Departure::read(connection, client, name).await {
            Ok(departure) => departure,
            // There is nobody to replace, or the servers can't tell.
            Err(_) if options.is_empty() => return Ok(Vec::new()),
            Err(error) => return Err(Failure::or_not_found(error)),
        };
        let kept = departure.kept(options)?;
        for line in departure.ending_grants(&kept) {
            writeln!(streams.err, "warning: once the invitation is used, {line}")?;
        }
        Ok(kept)
    }

    async fn invite(
        self,
        role: Role,
        kept_grants: Vec<bytes::Bytes>,
        client: &Client,
        format: Format,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        if let Some(out) = self.out.as_ref().filter(|out| out.is_symlink() || out.exists() && !out.is_file())
        {
            return Err(Failure::Usage(format!("--out: {} is no regular file", out.display())));
        }
        let gets_management = role == Role::Operator && self.policies.is_empty();
        let request = v1::InviteRequest {
            role: v1::IdentityRole::from(role).into(),
            names: self.name.unwrap_or_default(),
            policies: if gets_management { vec![MANAGEMENT.to_owned()] } else { self.policies },
            ttl_ms: self.ttl,
            uses: self.uses,
            replace: self.replace,
            kept_grants,
            exports: self.exports,
        };
        let v1::InviteResponse { text, invitation } = client.identities().invite(request).await?;
        let mut row = InvitationRow::of(invitation.unwrap_or_default());
        let mut command = format!("{} INVITATION", role.command());
        if let Some(out) = &self.out {
            write_private(out, format!("{text}\n").as_bytes()).map_err(|error| {
                Failure::Other(format!("{error}; the invitation is lost: spine invite revoke {}", row.id))
            })?;
            let program = role.command().trim_end_matches(" --join");
            command = format!("{program} --invitation-file {}", out.display());
        } else {
            row.invitation = Some(text);
        }
        if format != Format::Table {
            return Ok(print::data(streams, format, &row)?);
        }
        if let Some(text) = &row.invitation {
            writeln!(streams.out, "{text}")?;
        }
        writeln!(streams.err, "{}", row.describe(role))?;
        if gets_management {
            writeln!(
                streams.err,
                "That policy allows everything; --team or --policy gives others in its place."
            )?;
        }
        let place = if role == Role::Cluster { "At the other cluster" } else { "On the newcomer's machine" };
        Ok(writeln!(streams.err, "Keep it secret. {place}, run:\n  {command}")?)
    }
}

/// Name of the policy that makes a newcomer a member of the team with this name or id.
async fn policy_of_team(client: &Client, team: &str) -> Result<Option<String>, Failure> {
    let team = client.objects().get(v1::ObjectKind::Team, team).await?;
    Ok(team.map(|team| format!("{}{}", spine_core::access::Team::POLICY_PREFIX, team.name)))
}

/// True if a newcomer could still use an invitation that somebody has made.
pub(crate) fn is_open(invitation: &v1::Invitation) -> bool {
    InvitationRow::of(invitation.clone()).state == "open"
}

/// Parses a time to live into milliseconds. 0 is the API's word for never.
fn ttl_ms(text: &str) -> Result<u64, String> {
    if text == "never" {
        return Ok(0);
    }
    let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).ok().filter(|millis| *millis > 0);
    let ttl = grant::lifetime(text).ok().and_then(millis);
    ttl.ok_or_else(|| "write a time such as 10m, 1h or 30d, or never".to_owned())
}

/// Parses a number of uses. 0 is the API's word for unlimited.
fn uses(text: &str) -> Result<u32, &'static str> {
    if text == "unlimited" {
        return Ok(0);
    }
    text.parse().ok().filter(|uses| *uses > 0).ok_or("write a number from 1, or unlimited")
}

#[derive(Serialize)]
struct InvitationRow {
    /// Line with the secret. Only a new invitation has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    invitation: Option<String>,
    id: String,
    role: &'static str,
    state: &'static str,
    names: String,
    policies: Vec<String>,
    uses: u32,
    uses_max: Option<u32>,
    expires: Option<String>,
    replace: bool,
    creator: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    services: Vec<String>,
}

impl InvitationRow {
    fn of(invitation: v1::Invitation) -> Self {
        let expires = Some(invitation.expires_ms).filter(|time| *time > 0);
        let uses_max = Some(invitation.uses_max).filter(|uses| *uses > 0);
        let state = if invitation.revoked {
            "revoked"
        } else if uses_max.is_some_and(|max| invitation.uses >= max) {
            "used"
        } else if expires.is_some_and(|time| time <= OsClock.wall().0) {
            "expired"
        } else if invitation.founding {
            "founding"
        } else {
            "open"
        };
        Self {
            invitation: None,
            role: Role::of(invitation.role()).map_or("unknown", Role::as_str),
            id: invitation.id,
            state,
            names: invitation.names,
            policies: invitation.policies,
            uses: invitation.uses,
            uses_max,
            expires: expires.map(|time| WallTime(time).to_string()),
            replace: invitation.replace,
            creator: invitation.creator,
            services: invitation.exports,
        }
    }

    /// Says in sentences what the invitation allows.
    fn describe(&self, role: Role) -> String {
        let (word, id) = (role.as_str(), &self.id);
        let mut text = match self.uses_max {
            Some(1) => format!("Invitation {id} admits one {word}"),
            Some(uses) => format!("Invitation {id} admits {uses} {word}s"),
            None => format!("Invitation {id} admits any number of {word}s"),
        };
        if !self.names.is_empty() {
            let _ = write!(text, " named {}", self.names);
        }
        let _ = writeln!(text, " until {}.", self.expires.as_deref().unwrap_or("it is revoked"));
        if self.replace {
            let _ = writeln!(text, "It replaces the {word} that has this name.");
        }
        let policies = self.policies.join(", ");
        text + &match role {
            Role::Server => "A server gets the cluster's keys, and with them every right.".to_owned(),
            Role::Host if policies.is_empty() => "A host gets a credential for its own node.".to_owned(),
            Role::Host => {
                format!("A host gets a credential for its own node, and the rights of: {policies}.")
            }
            Role::Operator => format!("An operator gets the rights of: {policies}."),
            Role::Cluster => format!(
                "A cluster gets a copy of these services, and no other right: {}.",
                self.services.join(", ")
            ),
        }
    }
}

impl Row for InvitationRow {
    const HEADER: &'static [&'static str] =
        &["ID", "ROLE", "STATE", "NAMES", "USES", "EXPIRES", "POLICIES", "CREATOR"];
    const OPTIONAL: &'static [&'static str] = &["USES", "POLICIES", "CREATOR"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            self.role.to_owned(),
            self.state.to_owned(),
            if self.names.is_empty() { "*".to_owned() } else { self.names.clone() },
            self.uses_max.map_or_else(|| self.uses.to_string(), |max| format!("{} of {max}", self.uses)),
            self.expires.clone().unwrap_or_else(|| "never".to_owned()),
            self.policies.join(","),
            self.creator.clone(),
        ]
    }
}
