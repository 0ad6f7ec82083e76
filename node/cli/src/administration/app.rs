//! `spine app`: everything that an application needs to use a cluster with access control.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use serde_json::json;
use spine_client::{Client, proto as v1, read_token_file};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_model::objects::{Link, Policy, Team, Token};
use spine_registry::login::is_identity_name;

use super::{SecretFile, team};
use crate::{Connection, Streams, exit::Failure, grant::lifetime, items::stored};

/// Prefix of the records of `spine apply` and of the mirror.
const OWN_KEYS: &str = "spine/";

/// Give an application a token for its service, its keys and its secrets, or a user for etcd's API. A repeated command changes
/// nothing, as long as the file has a valid credential. If a team owns the service, the token belongs to the team, and its members
/// may run this.
#[derive(Args, Debug)]
pub(super) struct App {
    /// Name of the application's service
    name: String,
    /// Prefix of the keys that it may read and write; may be repeated [default: NAME/]
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefixes: Vec<String>,
    /// Make a user with a password for etcd's API, instead of a token
    #[arg(long)]
    etcd: bool,
    /// Allow it to read and end all of Consul's sessions. Its own locks don't need that
    #[arg(long, conflicts_with = "etcd")]
    consul_sessions: bool,
    /// File for the token or the password, which only you can read
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Time after which the token expires [default: never]
    #[arg(long, value_parser = lifetime, value_name = "TIME", conflicts_with = "etcd")]
    ttl: Option<Duration>,
    /// Replace other rules of the policy app-NAME or of a team's token, give that policy the secrets, or replace the password of a user
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    connection: Connection,
}

impl App {
    pub(super) async fn run(mut self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if !is_identity_name(&self.name) {
            return Err(Failure::Usage(
                "the name has small letters and digits, with - or _ between them".into(),
            ));
        }
        if self.prefixes.iter().any(|prefix| prefix.is_empty() || prefix.contains('*')) {
            return Err(Failure::Usage(
                "a prefix is the beginning of the keys, such as app/, without a *".into(),
            ));
        }
        if self.prefixes.is_empty() {
            self.prefixes.push(format!("{}/", self.name));
        }
        if self.prefixes.iter().any(|prefix| OWN_KEYS.starts_with(prefix) || prefix.starts_with(OWN_KEYS)) {
            return Err(Failure::Usage(format!(
                "the keys below {OWN_KEYS} are Spine's own; give another --prefix"
            )));
        }
        // Tokens and passwords of this command are hexadecimal, and only tokens have dashes.
        let is_other = |text: Vec<u8>| {
            let text = text.trim_ascii();
            let is_hexadecimal = text.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-');
            !text.is_empty() && (!is_hexadecimal || text.contains(&b'-') == self.etcd)
        };
        if self.out.is_file() && spine_file::read(&self.out, SMALL_FILE_BYTES_MAX).map_or(true, is_other) {
            return Err(Failure::GuardFailed(format!(
                "{} has other content; name another file",
                self.out.display()
            )));
        }
        let file = SecretFile::open(&self.out)?;
        let client = self.connection.client(streams).await?;
        if self.etcd {
            self.etcd_user(&client, file, streams).await
        } else {
            self.token(&client, file, streams).await
        }
    }

    async fn token(
        &self,
        client: &Client,
        file: SecretFile,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let (policy, out) = (format!("app-{}", self.name), self.out.display());
        let description = format!("application {}", self.name);
        let holder = self.holder(streams).await?;
        let has_policy = holder.as_ref().is_some_and(|holder| holder.policies.contains(&policy));
        let team = if has_policy { None } else { self.owner(client).await? };
        let mut token = json!({ "Description": description });
        let origin = if let Some(team) = team {
            let is_own = |it: &v1::WhoAmIResponse| {
                it.teams == [&*team] && it.roles.is_empty() && it.description == description
            };
            if self.consul_sessions {
                return Err(Failure::Usage(format!(
                    "the service belongs to the team {team}, whose tokens reach only their own sessions; leave out --consul-sessions"
                )));
            }
            if holder.as_ref().is_some_and(|holder| !is_own(holder)) {
                return Err(in_the_way(&self.out));
            }
            token["Team"] = team.as_str().into();
            token["TeamRules"] = self.team_rules(client, holder.as_ref()).await?.into();
            format!("of the team {team}")
        } else {
            if holder.is_some() && !has_policy {
                return Err(in_the_way(&self.out));
            }
            self.write_policy(client, &policy).await?;
            token["Policies"] = json!([Link::named(&policy)]);
            format!("with the policy {policy}")
        };
        if holder.is_some() {
            if self.ttl.is_some() {
                writeln!(
                    streams.err,
                    "note: the token keeps its expiry; for a new token, name another file"
                )?;
            }
            return Ok(writeln!(streams.out, "{out} has a token {origin} already")?);
        }
        if let Some(ttl) = self.ttl {
            token["ExpirationTTL"] = format!("{}s", ttl.as_secs()).into();
        }
        let created = put(client, v1::ObjectKind::Token, &token, Some(0)).await?.object;
        let created = created.as_ref().and_then(stored::<Token>).map(|it| it.object);
        let created = created
            .ok_or_else(|| Failure::Other("the token is written, but the response can't be read".into()))?;
        file.write(&created.secret_id)?;
        writeln!(streams.out, "token {} {origin} is in {out}", created.accessor_id)?;
        Ok(writeln!(
            streams.err,
            "note: give it to the application as SPINE_TOKEN_FILE or CONSUL_HTTP_TOKEN_FILE"
        )?)
    }

    /// Holder of the credential in the file. `None` if it has none that is valid.
    async fn holder(&self, streams: &mut Streams<'_>) -> Result<Option<v1::WhoAmIResponse>, Failure> {
        let Ok(secret) = read_token_file(&self.out) else { return Ok(None) };
        let client = self.connection.clone().with_token(&secret).client(streams).await?;
        match client.governance.who_am_i().await {
            Ok(holder) => Ok(Some(holder)),
            Err(spine_client::Error::Refused(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Name of the team that owns the service. Refuses a member who can give it no token.
    async fn owner(&self, client: &Client) -> Result<Option<String>, Failure> {
        let teams = match client.objects().list(v1::ObjectKind::Team).await {
            // The write of the policy says what is wrong.
            Err(spine_client::Error::Refused(refusal)) if !refusal.retry => return Ok(None),
            teams => teams?,
        };
        let mut teams = teams.iter().filter_map(stored::<Team>).map(|it| it.object);
        if let Some(owner) = teams.find(|it| team::owns(it, &self.name)) {
            return Ok(Some(owner.name));
        }
        let sender = client.governance.who_am_i().await?;
        if sender.teams.is_empty() || sender.rules.iter().any(|rule| rule == "write governance") {
            return Ok(None);
        }
        Err(Failure::GuardFailed(format!(
            "no team of yours owns the service {}; spine team list shows their services, and an administrator adds one",
            self.name
        )))
    }

    /// Rules for a team's token. Writes them to the token in the file, if there is one.
    async fn team_rules(
        &self,
        client: &Client,
        holder: Option<&v1::WhoAmIResponse>,
    ) -> Result<String, Failure> {
        let rules =
            self.rules(client.governance.status().await?.public_discovery()) + &self.rule_for_secrets();
        let Some(holder) = holder else { return Ok(rules) };
        let present = client.objects().get(v1::ObjectKind::Token, &holder.name).await?;
        let present = present.as_ref().and_then(stored::<Token>).ok_or_else(|| in_the_way(&self.out))?;
        self.check_nothing_lost(
            "the token",
            present.object.team_rules.as_deref().unwrap_or("the rights of its team"),
        )?;
        let token = json!(Token { team_rules: Some(rules.clone()), ..present.object });
        put(client, v1::ObjectKind::Token, &token, Some(present.modify_index))
            .await?
            .object
            .ok_or_else(|| changed("the token"))?;
        Ok(rules)
    }

    async fn write_policy(&self, client: &Client, name: &str) -> Result<(), Failure> {
        let mut rules = self.rules(client.governance.status().await?.public_discovery());
        let present = client.objects().get(v1::ObjectKind::Policy, name).await?;
        let present_rules =
            present.as_ref().and_then(stored::<Policy>).and_then(|it| it.object.rules).unwrap_or_default();
        // Whoever has a token of an existing policy must not get secrets by a repeated command.
        if present.is_none() || self.replace || present_rules.contains(&self.rule_for_secrets()) {
            rules += &self.rule_for_secrets();
        }
        let what = format!("the policy {name}");
        self.check_nothing_lost(&what, &present_rules)?;
        let policy = json!({ "Name": name, "Description": "Made by spine app", "Rules": rules });
        let written =
            put(client, v1::ObjectKind::Policy, &policy, Some(present.map_or(0, |it| it.modify_index)))
                .await?;
        written.object.map(drop).ok_or_else(|| changed(&what))
    }

    fn check_nothing_lost(&self, what: &str, present_rules: &str) -> Result<(), Failure> {
        // Where public discovery stands in for a rule, nothing is lost.
        let covered = self.rules(false) + &self.rule_for_secrets();
        let lost: Vec<_> =
            present_rules.lines().filter(|line| !covered.lines().any(|new| new == *line)).collect();
        if lost.is_empty() || self.replace {
            return Ok(());
        }
        Err(Failure::GuardFailed(format!(
            "{what} would lose {}; repeat its options, or add --replace",
            lost.join("; ")
        )))
    }

    fn rule_for_secrets(&self) -> String {
        format!("secret_prefix {} {{ policy = \"read\" }}\n", json!(format!("{}/", self.name)))
    }

    /// Rules for registering, finding others, and keys with locks. `hms_spine` also keeps URLs below `services/`.
    fn rules(&self, has_public_discovery: bool) -> String {
        let name = &self.name;
        let own = [
            ("service", name.clone(), "write"),
            ("service", format!("{name}-sidecar-proxy"), "write"),
            ("service_prefix", String::new(), "read"),
            ("node_prefix", String::new(), "read"),
            ("key", format!("services/{name}"), "write"),
        ];
        // Public discovery shows those URLs without the folders below them, which a rule can't leave out.
        let urls = (!has_public_discovery).then(|| ("key_prefix", "services/".to_owned(), "read"));
        let keys = self.prefixes.iter().map(|prefix| ("key_prefix", prefix.clone(), "write"));
        let sessions = self.consul_sessions.then(|| ("session_prefix", String::new(), "write"));
        own.into_iter().chain(urls).chain(keys).chain(sessions).fold(
            String::new(),
            |mut rules, (resource, name, access)| {
                let _ = writeln!(rules, "{resource} {} {{ policy = \"{access}\" }}", json!(name));
                rules
            },
        )
    }

    async fn etcd_user(
        &self,
        client: &Client,
        file: SecretFile,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let (name, out) = (&self.name, self.out.display());
        let prefixes = self.prefixes.iter().map(|prefix| prefix.clone().into()).collect();
        let request = v1::PutEtcdUserRequest { name: name.clone(), prefixes, new_password: self.replace };
        let password = match client.identities().put_etcd_user(request).await? {
            Some(password) => file.write(&password).map(|()| format!("its password is in {out}"))?,
            None if self.out.exists() => {
                "its password is unchanged, and --replace gives it a new one".to_owned()
            }
            None => {
                let problem = format!(
                    "the user {name} exists, and its password isn't stored; --replace gives it a new one"
                );
                return Err(Failure::GuardFailed(problem));
            }
        };
        writeln!(streams.out, "the user {name} may read and write {}; {password}", self.prefixes.join(", "))?;
        let members = client.members.list().await.unwrap_or_default();
        let urls: Vec<_> = members
            .iter()
            .filter_map(|member| member.addresses.get(spine_core::etcd::ADDRESS_NAME))
            .cloned()
            .collect();
        if urls.is_empty() {
            return Ok(writeln!(
                streams.err,
                "warning: no server offers etcd's API to other machines; start them with --etcd-addr"
            )?);
        }
        let ca =
            self.connection.tls.ca.as_ref().map_or_default(|file| format!(" --cacert {}", file.display()));
        Ok(writeln!(
            streams.err,
            "note: try it: etcdctl --endpoints {}{ca} --user \"{name}:$(cat {out})\" get --prefix {}",
            urls.join(","),
            self.prefixes[0]
        )?)
    }
}

async fn put(
    client: &Client,
    kind: v1::ObjectKind,
    object: &serde_json::Value,
    expected_index: Option<u64>,
) -> Result<v1::PutObjectResponse, Failure> {
    let request = v1::PutObjectRequest {
        kind: kind.into(),
        json: object.to_string(),
        expected_index,
        ..Default::default()
    };
    Ok(client.objects().put(request).await?)
}

fn changed(what: &str) -> Failure {
    Failure::GuardFailed(format!("somebody else has just changed {what}; run this again"))
}

fn in_the_way(file: &Path) -> Failure {
    Failure::GuardFailed(format!(
        "{} has another credential that is valid; name another file",
        file.display()
    ))
}
