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
use spine_model::objects::{Link, Policy, Token};
use spine_registry::login::is_identity_name;

use super::SecretFile;
use crate::{Connection, Streams, exit::Failure, grant::lifetime, items::stored};

/// Prefix of the records of `spine apply` and of the mirror.
const OWN_KEYS: &str = "spine/";

/// Give an application a token for its service, its keys and its secrets, or a user for etcd's API. A repeated command changes
/// nothing, as long as the file has a valid credential.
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
    /// Replace a policy app-NAME that has other rules or reads no secrets, or the password of a user that exists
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
        let has_token = self.has_token(&policy, streams).await?;
        self.write_policy(client, &policy).await?;
        if has_token && self.ttl.is_some() {
            writeln!(streams.err, "note: the token keeps its expiry; for a new token, name another file")?;
        }
        if has_token {
            return Ok(writeln!(streams.out, "{out} has a token with the policy {policy} already")?);
        }
        let mut token = json!({ "Description": format!("application {}", self.name), "Policies": [Link::named(&policy)] });
        if let Some(ttl) = self.ttl {
            token["ExpirationTTL"] = format!("{}s", ttl.as_secs()).into();
        }
        let created = put(client, v1::ObjectKind::Token, &token, Some(0)).await?.object;
        let created = created.as_ref().and_then(stored::<Token>).map(|it| it.object);
        let created = created
            .ok_or_else(|| Failure::Other("the token is written, but the response can't be read".into()))?;
        file.write(&created.secret_id)?;
        writeln!(streams.out, "token {} with the policy {policy} is in {out}", created.accessor_id)?;
        Ok(writeln!(
            streams.err,
            "note: give it to the application as SPINE_TOKEN_FILE or CONSUL_HTTP_TOKEN_FILE"
        )?)
    }

    /// True if the file has a valid token with the policy. Refuses a file with another valid credential.
    async fn has_token(&self, policy: &str, streams: &mut Streams<'_>) -> Result<bool, Failure> {
        let Ok(secret) = read_token_file(&self.out) else { return Ok(false) };
        let client = self.connection.clone().with_token(&secret).client(streams).await?;
        match client.governance.who_am_i().await {
            Ok(holder) if holder.policies.iter().any(|name| name == policy) => Ok(true),
            Ok(_) => Err(in_the_way(&self.out)),
            Err(spine_client::Error::Refused(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn write_policy(&self, client: &Client, name: &str) -> Result<(), Failure> {
        let mut rules = self.rules(client.governance.status().await?.public_discovery());
        let present = client.objects().get(v1::ObjectKind::Policy, name).await?;
        let present_rules =
            present.as_ref().and_then(stored::<Policy>).and_then(|it| it.object.rules).unwrap_or_default();
        // Where public discovery stands in for a rule, nothing is lost.
        let secrets = format!("secret_prefix {} {{ policy = \"read\" }}\n", json!(format!("{}/", self.name)));
        let covered = self.rules(false) + &secrets;
        // Whoever has a token of an existing policy must not get secrets by a repeated command.
        if present.is_none() || self.replace || present_rules.contains(&secrets) {
            rules += &secrets;
        }
        let lost: Vec<_> =
            present_rules.lines().filter(|line| !covered.lines().any(|new| new == *line)).collect();
        if !lost.is_empty() && !self.replace {
            let problem = format!(
                "the policy {name} would lose {}; repeat its options, or add --replace",
                lost.join("; ")
            );
            return Err(Failure::GuardFailed(problem));
        }
        let policy = json!({ "Name": name, "Description": "Made by spine app", "Rules": rules });
        let written =
            put(client, v1::ObjectKind::Policy, &policy, Some(present.map_or(0, |it| it.modify_index)))
                .await?;
        let conflict = || {
            Failure::GuardFailed(format!("somebody else has just changed the policy {name}; run this again"))
        };
        written.object.map(drop).ok_or_else(conflict)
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

fn in_the_way(file: &Path) -> Failure {
    Failure::GuardFailed(format!(
        "{} has another credential that is valid; name another file",
        file.display()
    ))
}
