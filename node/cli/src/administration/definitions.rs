//! Options of `write` for each kind of objects, and the columns of its list. The hidden options and the
//! aliases are those of `consul acl`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use serde_json::{Map, Value, json};
use spine_client::proto::ObjectKind;
use spine_grant::GrantToken;

use super::{
    files::{read_text, text_or_file},
    objects::{Definition, given, overlay},
};
use crate::{Streams, exit::Failure, grant::lifetime};

#[derive(Args, Debug)]
pub(super) struct Policy {
    /// File with the rules, in HCL or JSON; - is the standard input
    file: Option<PathBuf>,
    /// The rules themselves, such as 'key_prefix "app/" { policy = "write" }', or @FILE
    #[expect(clippy::doc_markdown, reason = "this is the text of --help")]
    #[arg(long, conflicts_with = "file")]
    rules: Option<String>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[arg(long, hide = true)]
    valid_datacenter: Vec<String>,
}

impl Definition for Policy {
    const KIND: ObjectKind = ObjectKind::Policy;
    const COMMAND: &'static str = "policy";
    const NAME: &'static str = "Name";
    const HEADER: &'static [&'static str] = &["NAME", "DESCRIPTION"];
    const COLUMNS: &'static [&'static str] = &["/Name", "/Description"];
    const CONTENT: &'static [&'static str] = &["Rules"];

    fn fields(self, streams: &mut Streams<'_>) -> Result<Value, Failure> {
        let rules = match self.file {
            Some(file) => Some(read_text(&file, streams)?),
            None => self.rules.map(|rules| text_or_file(rules, streams)).transpose()?,
        };
        // A failed command before a pipe, or a variable that isn't set, must not take all rights away.
        if rules.as_ref().is_some_and(|rules| rules.trim().is_empty()) {
            return Err(Failure::Usage(
                "the rules are empty; for a policy without rules, give a comment such as '# none'".to_owned(),
            ));
        }
        Ok(json!({ "Rules": rules, "Description": self.description, "Datacenters": self.valid_datacenter }))
    }
}

#[derive(Args, Debug)]
pub(super) struct Role {
    /// Policy, by name or ID; may be repeated
    #[arg(long = "policy", aliases = ["policy-name", "policy-id"], value_name = "POLICY")]
    policies: Vec<String>,
    /// Allow registering this service and its sidecar, and finding all others; may be repeated
    #[arg(long = "service-identity", value_name = "SERVICE[:DC,…]")]
    services: Vec<String>,
    /// Allow registering this node, and finding all services; may be repeated
    #[arg(long = "node-identity", value_name = "NODE:DC", value_parser = node_identity)]
    nodes: Vec<Value>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

impl Definition for Role {
    const KIND: ObjectKind = ObjectKind::Role;
    const COMMAND: &'static str = "role";
    const NAME: &'static str = "Name";
    const HEADER: &'static [&'static str] = &["NAME", "POLICIES", "SERVICES", "DESCRIPTION"];
    const OPTIONAL: &'static [&'static str] = &["DESCRIPTION"];
    const COLUMNS: &'static [&'static str] = &["/Name", "/Policies", "/ServiceIdentities", "/Description"];
    const CONTENT: &'static [&'static str] =
        &["Policies", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies"];

    fn fields(self, _: &mut Streams<'_>) -> Result<Value, Failure> {
        let services = self.services.iter().map(|text| match text.split_once(':') {
            Some((name, places)) => {
                json!({ "ServiceName": name, "Datacenters": places.split(',').collect::<Vec<_>>() })
            }
            None => json!({ "ServiceName": text }),
        });
        Ok(json!({
            "Policies": self.policies,
            "ServiceIdentities": services.collect::<Vec<_>>(),
            "NodeIdentities": self.nodes,
            "Description": self.description,
        }))
    }
}

fn node_identity(text: &str) -> Result<Value, &'static str> {
    let (node, datacenter) =
        text.split_once(':').ok_or("expected a node and its datacenter, as in web7:dc1")?;
    Ok(json!({ "NodeName": node, "Datacenter": datacenter }))
}

#[derive(Args, Debug)]
pub(super) struct Token {
    #[command(flatten)]
    links: Role,
    /// Role, by name or ID; may be repeated
    #[arg(long = "role", aliases = ["role-name", "role-id"], value_name = "ROLE")]
    roles: Vec<String>,
    /// Time after which a new token expires, such as 10m, 1h or 30d [default: never]
    #[arg(long, alias = "expires-ttl", value_parser = lifetime, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Write the secret of a new token to this file, which only you can read, instead of printing it
    #[arg(long, value_name = "FILE", conflicts_with = "merge")]
    out: Option<PathBuf>,
    #[arg(long, hide = true)]
    local: bool,
    #[arg(long, hide = true, conflicts_with = "merge")]
    secret: Option<GrantToken>,
}

impl Definition for Token {
    const KIND: ObjectKind = ObjectKind::Token;
    const COMMAND: &'static str = "token";
    const NAME: &'static str = "AccessorID";
    const HEADER: &'static [&'static str] = &["ACCESSOR", "POLICIES", "ROLES", "EXPIRES", "DESCRIPTION"];
    const OPTIONAL: &'static [&'static str] = &["ROLES", "POLICIES"];
    const COLUMNS: &'static [&'static str] =
        &["/AccessorID", "/Policies", "/Roles", "/ExpirationTime", "/Description"];
    const CONTENT: &'static [&'static str] =
        &["Policies", "Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies"];

    fn fields(self, streams: &mut Streams<'_>) -> Result<Value, Failure> {
        let mut fields = self.links.fields(streams)?;
        fields["Roles"] = self.roles.into();
        fields["ExpirationTTL"] = self.ttl.map(go_duration).into();
        fields["Local"] = self.local.then_some(true).into();
        fields["SecretID"] = self.secret.as_ref().map(GrantToken::as_str).into();
        Ok(fields)
    }

    fn out(&self) -> Option<&Path> {
        self.out.as_deref()
    }
}

#[derive(Args, Debug)]
pub(super) struct AuthMethod {
    /// Kind of the credentials
    #[arg(long = "type", value_parser = ["jwt", "kubernetes"], value_name = "TYPE")]
    kind: Option<String>,
    /// Configuration in JSON, or @FILE. The options below add to it
    #[arg(long, value_name = "JSON")]
    config: Option<String>,
    /// File with a public key of the issuer of JWTs, in PEM format; may be repeated
    #[arg(long = "public-key", value_name = "FILE")]
    public_keys: Vec<PathBuf>,
    /// Address at which the issuer of JWTs publishes its keys
    #[arg(long, value_name = "URL")]
    jwks_url: Option<String>,
    /// OIDC provider that issues the JWTs. Needs --audience
    #[arg(long, value_name = "URL")]
    oidc_discovery_url: Option<String>,
    /// Accept only JWTs with this claim iss
    #[arg(long)]
    issuer: Option<String>,
    /// Accept JWTs with this claim aud; may be repeated
    #[arg(long = "audience", value_name = "AUDIENCE")]
    audiences: Vec<String>,
    /// Let binding rules use a claim as value.NAME; may be repeated
    #[arg(long = "claim", value_name = "CLAIM[=NAME]")]
    claims: Vec<String>,
    /// Address of the Kubernetes API
    #[arg(long, value_name = "URL")]
    kubernetes_host: Option<String>,
    /// CA of the Kubernetes API in PEM format, or @FILE
    #[arg(long, value_name = "PEM")]
    kubernetes_ca_cert: Option<String>,
    /// Time after which the token of a login expires, such as 1h [default: never]
    #[arg(long, value_parser = lifetime, value_name = "TIME")]
    max_token_ttl: Option<Duration>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[arg(long, hide = true)]
    display_name: Option<String>,
}

impl Definition for AuthMethod {
    const KIND: ObjectKind = ObjectKind::AuthMethod;
    const COMMAND: &'static str = "auth-method";
    const NAME: &'static str = "Name";
    const HEADER: &'static [&'static str] = &["NAME", "TYPE", "TOKEN TTL", "DESCRIPTION"];
    const COLUMNS: &'static [&'static str] = &["/Name", "/Type", "/MaxTokenTTL", "/Description"];
    const CONTENT: &'static [&'static str] = &["Config"];

    fn fields(self, streams: &mut Streams<'_>) -> Result<Value, Failure> {
        let mut config = Map::new();
        if let Some(text) = self.config {
            let invalid = |error| Failure::Usage(format!("--config holds no JSON object: {error}"));
            config = serde_json::from_str(&text_or_file(text, streams)?).map_err(invalid)?;
        }
        let keys: Result<Vec<_>, _> = self.public_keys.iter().map(|file| read_text(file, streams)).collect();
        let claims = self.claims.iter().map(|text| text.split_once('=').unwrap_or((text, text)));
        let claims: Map<_, _> = claims.map(|(claim, name)| (claim.to_owned(), name.into())).collect();
        let options = json!({
            "JWTValidationPubKeys": keys?,
            "JWKSURL": self.jwks_url,
            "OIDCDiscoveryURL": self.oidc_discovery_url,
            "BoundIssuer": self.issuer,
            "BoundAudiences": self.audiences,
            "ClaimMappings": claims,
            "Host": self.kubernetes_host,
            "CACert": self.kubernetes_ca_cert.map(|pem| text_or_file(pem, streams)).transpose()?,
        });
        overlay(&mut config, given(options));
        Ok(json!({
            "Type": self.kind,
            "Config": config,
            "MaxTokenTTL": self.max_token_ttl.map(go_duration),
            "Description": self.description,
            "DisplayName": self.display_name,
        }))
    }
}

#[derive(Args, Debug)]
pub(super) struct BindingRule {
    /// Auth method to whose logins the rule applies
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// Kind of the right that the holder gets
    #[arg(long, value_parser = ["service", "node", "role", "policy"], value_name = "TYPE")]
    bind_type: Option<String>,
    /// Name of the service, node, role or policy. It may contain a claim, as in '${value.team}'
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
    /// Condition for the claims, such as 'value.team == photo' [default: every login]
    #[arg(long, value_name = "FILTER")]
    selector: Option<String>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

impl Definition for BindingRule {
    const KIND: ObjectKind = ObjectKind::BindingRule;
    const COMMAND: &'static str = "binding-rule";
    const NAME: &'static str = "ID";
    const HEADER: &'static [&'static str] = &["ID", "METHOD", "TYPE", "NAME", "SELECTOR"];
    const COLUMNS: &'static [&'static str] = &["/ID", "/AuthMethod", "/BindType", "/BindName", "/Selector"];
    const CONTENT: &'static [&'static str] = &["BindName"];

    fn fields(self, _: &mut Streams<'_>) -> Result<Value, Failure> {
        Ok(json!({
            "AuthMethod": self.method,
            "BindType": self.bind_type,
            "BindName": self.bind_name,
            "Selector": self.selector,
            "Description": self.description,
        }))
    }
}

#[derive(Args, Debug)]
pub(super) struct Query {
    /// Service whose healthy instances the query finds
    #[arg(long)]
    service: Option<String>,
    /// Only instances with this tag, or with !TAG without it; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Leave out instances with a warning
    #[arg(long)]
    only_passing: bool,
    /// Node whose instances come first; _ip is that of the client
    #[arg(long, value_name = "NODE")]
    near: Option<String>,
    /// Time for which DNS clients may keep an answer, such as 10s
    #[arg(long, value_parser = lifetime, value_name = "TIME")]
    dns_ttl: Option<Duration>,
}

impl Definition for Query {
    const KIND: ObjectKind = ObjectKind::PreparedQuery;
    const COMMAND: &'static str = "query";
    const NAME: &'static str = "Name";
    const HEADER: &'static [&'static str] = &["NAME", "SERVICE", "TAGS", "ID"];
    const OPTIONAL: &'static [&'static str] = &["TAGS"];
    const COLUMNS: &'static [&'static str] = &["/Name", "/Service/Service", "/Service/Tags", "/ID"];
    const CONTENT: &'static [&'static str] = &["Service"];

    fn fields(self, _: &mut Streams<'_>) -> Result<Value, Failure> {
        let Self { service, tags, only_passing, near, dns_ttl } = self;
        Ok(json!({
            "Service": { "Service": service, "Tags": tags, "OnlyPassing": only_passing.then_some(true), "Near": near },
            "DNS": { "TTL": dns_ttl.map(go_duration) },
        }))
    }
}

/// Duration in Go's notation, which has no days.
fn go_duration(duration: Duration) -> String {
    match duration.subsec_millis() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    }
}
