//! Options of `write` for each kind of objects, and the columns of its list. The hidden options and the
//! aliases are those of `consul acl`.

use std::{
    convert::Infallible,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use serde_json::{Map, Value, json};
use spine_client::proto::ObjectKind;
use spine_core::Ttl;
use spine_grant::GrantToken;
use spine_model::{
    duration::GoDuration,
    moment,
    objects::{self as model, Link, MethodConfig, NodeIdentity, ServiceIdentity},
};

use super::{
    files::{read_text, text_or_file},
    objects::{Definition, overlay},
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
    type Object = model::Policy;
    const KIND: ObjectKind = ObjectKind::Policy;
    const COMMAND: &'static str = "policy";
    const HEADER: &'static [&'static str] = &["NAME", "DESCRIPTION"];

    fn cells(policy: model::Policy) -> Vec<String> {
        vec![policy.name, policy.description]
    }

    fn has_content(&self) -> bool {
        self.file.is_some() || self.rules.is_some()
    }

    fn apply(self, policy: &mut model::Policy, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let rules = match self.file {
            Some(file) => Some(read_text(&file, streams)?),
            None => self.rules.map(|rules| text_or_file(rules, streams)).transpose()?,
        };
        set(&mut policy.rules, checked_rules(rules)?.map(Some));
        set(&mut policy.description, self.description);
        set_list(&mut policy.datacenters, self.valid_datacenter);
        Ok(())
    }
}

/// A failed command before a pipe, or a variable that isn't set, must not take all rights away.
fn checked_rules(rules: Option<String>) -> Result<Option<String>, Failure> {
    if rules.as_ref().is_some_and(|rules| rules.trim().is_empty()) {
        return Err(Failure::Usage(
            "the rules are empty; for a policy without rules, give a comment such as '# none'".to_owned(),
        ));
    }
    Ok(rules)
}

#[derive(Args, Debug)]
pub(super) struct Role {
    /// Policy, by name or ID; may be repeated
    #[arg(long = "policy", aliases = ["policy-name", "policy-id"], value_name = "POLICY")]
    policies: Vec<String>,
    /// Allow registering this service and its sidecar, and finding all others; may be repeated
    #[arg(long = "service-identity", value_name = "SERVICE[:DC,…]", value_parser = service_identity)]
    services: Vec<ServiceIdentity>,
    /// Allow registering this node, and finding all services; may be repeated
    #[arg(long = "node-identity", value_name = "NODE:DC", value_parser = node_identity)]
    nodes: Vec<NodeIdentity>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

impl Definition for Role {
    type Object = model::Role;
    const KIND: ObjectKind = ObjectKind::Role;
    const COMMAND: &'static str = "role";
    const HEADER: &'static [&'static str] = &["NAME", "POLICIES", "SERVICES", "DESCRIPTION"];
    const OPTIONAL: &'static [&'static str] = &["DESCRIPTION"];

    fn cells(role: model::Role) -> Vec<String> {
        let services: Vec<_> = role.service_identities.into_iter().map(|link| link.service_name).collect();
        vec![role.name, names(role.policies), services.join(", "), role.description]
    }

    fn has_content(&self) -> bool {
        !(self.policies.is_empty() && self.services.is_empty() && self.nodes.is_empty())
    }

    fn apply(self, role: &mut model::Role, _: &mut Streams<'_>) -> Result<(), Failure> {
        set_list(&mut role.policies, links(&self.policies));
        set_list(&mut role.service_identities, self.services);
        set_list(&mut role.node_identities, self.nodes);
        set(&mut role.description, self.description);
        Ok(())
    }
}

#[expect(clippy::unnecessary_wraps, reason = "clap takes a parser")]
fn service_identity(text: &str) -> Result<ServiceIdentity, Infallible> {
    let (name, datacenters) = match text.split_once(':') {
        Some((name, places)) => (name, places.split(',').map(str::to_owned).collect()),
        None => (text, Vec::new()),
    };
    Ok(ServiceIdentity { service_name: name.to_owned(), datacenters })
}

fn node_identity(text: &str) -> Result<NodeIdentity, &'static str> {
    let (node, datacenter) =
        text.split_once(':').ok_or("expected a node and its datacenter, as in web7:dc1")?;
    Ok(NodeIdentity { node_name: node.to_owned(), datacenter: datacenter.to_owned() })
}

#[derive(Args, Debug)]
pub(super) struct Token {
    #[command(flatten)]
    links: Role,
    /// Role, by name or ID; may be repeated
    #[arg(long = "role", aliases = ["role-name", "role-id"], value_name = "ROLE")]
    roles: Vec<String>,
    /// Team to which the token belongs. It gets all rights of the team, unless --rules narrows them
    #[arg(long, value_name = "NAME", conflicts_with_all = ["policies", "roles", "services", "nodes"])]
    team: Option<String>,
    /// Rules of a team's token, as for a policy, or @FILE
    #[arg(long, conflicts_with_all = ["policies", "roles", "services", "nodes"])]
    rules: Option<String>,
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
    type Object = model::Token;
    const KIND: ObjectKind = ObjectKind::Token;
    const COMMAND: &'static str = "token";
    const HEADER: &'static [&'static str] =
        &["ACCESSOR", "POLICIES", "ROLES", "TEAM", "EXPIRES", "DESCRIPTION", "CREATOR"];
    const OPTIONAL: &'static [&'static str] = &["ROLES", "TEAM", "CREATOR", "POLICIES"];

    fn cells(token: model::Token) -> Vec<String> {
        let expires = token.expiration_time.map_or_default(moment::rfc3339);
        vec![
            token.accessor_id,
            names(token.policies),
            names(token.roles),
            token.team,
            expires,
            token.description,
        ]
    }

    fn has_content(&self) -> bool {
        self.links.has_content() || !self.roles.is_empty() || self.team.is_some() || self.rules.is_some()
    }

    fn apply(self, token: &mut model::Token, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let rules = self.rules.map(|rules| text_or_file(rules, streams)).transpose()?;
        set(&mut token.team_rules, checked_rules(rules)?.map(Some));
        // An empty name, as of a variable that isn't set, must not make a token outside of the team.
        if self.team.as_ref().is_some_and(String::is_empty) {
            return Err(Failure::Usage("--team is empty; spine team list shows the teams".to_owned()));
        }
        set(&mut token.team, self.team);
        let Role { policies, services, nodes, description } = self.links;
        set_list(&mut token.policies, links(&policies));
        set_list(&mut token.service_identities, services);
        set_list(&mut token.node_identities, nodes);
        set_list(&mut token.roles, links(&self.roles));
        set(&mut token.description, description);
        set(&mut token.expiration_ttl, self.ttl.map(go_duration));
        set(&mut token.secret_id, self.secret.map(|secret| secret.as_str().to_owned()));
        token.local |= self.local;
        Ok(())
    }

    fn out(&self) -> Option<&Path> {
        self.out.as_deref()
    }
}

#[derive(Args, Debug)]
pub(super) struct AuthMethod {
    /// Kind of the credentials
    #[arg(long = "type", value_parser = ["jwt", "kubernetes", "oidc"], value_name = "TYPE")]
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
    /// OIDC provider. The type jwt needs --audience with it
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
    /// Let binding rules use a claim with several values as list.NAME; may be repeated
    #[arg(long = "list-claim", value_name = "CLAIM[=NAME]")]
    list_claims: Vec<String>,
    /// For oidc: ID under which the provider knows Spine
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// For oidc: file with the client secret, if the provider has given one
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// For oidc: scopes to ask for beside openid, such as email,groups
    #[arg(long = "scope", value_name = "SCOPE,…", value_delimiter = ',')]
    scopes: Vec<String>,
    /// For oidc: claim with the name that the audit trail shows [default: email]
    #[arg(long, value_name = "CLAIM")]
    name_claim: Option<String>,
    /// For oidc: address at which people open the UI, such as `https://spine.example.net`; may be repeated
    #[arg(long = "ui-url", value_name = "URL")]
    ui_urls: Vec<String>,
    /// Address of the Kubernetes API
    #[arg(long, value_name = "URL")]
    kubernetes_host: Option<String>,
    /// CA of the Kubernetes API in PEM format, or @FILE
    #[arg(long, value_name = "PEM")]
    kubernetes_ca_cert: Option<String>,
    /// Time after which the token of a login expires, such as 1h, or never [default: 8h]
    #[arg(long, value_parser = login_lifetime, value_name = "TIME")]
    max_token_ttl: Option<Duration>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[arg(long, hide = true)]
    display_name: Option<String>,
}

impl Definition for AuthMethod {
    type Object = model::AuthMethod;
    const KIND: ObjectKind = ObjectKind::AuthMethod;
    const COMMAND: &'static str = "auth-method";
    const HEADER: &'static [&'static str] = &["NAME", "TYPE", "TOKEN TTL", "DESCRIPTION"];
    const DEFAULT: Option<(&'static str, &'static str)> = Some(("MaxTokenTTL", "8h"));

    fn cells(method: model::AuthMethod) -> Vec<String> {
        let ttl =
            if method.max_token_ttl.is_zero() { String::new() } else { method.max_token_ttl.to_string() };
        vec![method.name, method.kind, ttl, method.description]
    }

    fn has_content(&self) -> bool {
        let texts = [
            &self.config,
            &self.jwks_url,
            &self.oidc_discovery_url,
            &self.issuer,
            &self.kubernetes_host,
            &self.kubernetes_ca_cert,
        ];
        texts.iter().any(|text| text.is_some())
            || !(self.public_keys.is_empty() && self.audiences.is_empty() && self.claims.is_empty())
    }

    fn apply(self, method: &mut model::AuthMethod, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let mut config =
            if let Some(Value::Object(config)) = method.config.take() { config } else { Map::new() };
        if let Some(text) = self.config {
            let invalid = |error| Failure::Usage(format!("--config holds no JSON object: {error}"));
            overlay(
                &mut config,
                given(serde_json::from_str(&text_or_file(text, streams)?).map_err(invalid)?),
            );
        }
        let keys: Result<Vec<_>, _> = self.public_keys.iter().map(|file| read_text(file, streams)).collect();
        let claims = self.claims.iter().map(|text| text.split_once('=').unwrap_or((text, text)));
        let list_claims = self.list_claims.iter().map(|text| text.split_once('=').unwrap_or((text, text)));
        let secret = self.client_secret_file.map(|file| read_text(&file, streams)).transpose()?;
        let mut redirects = Vec::new();
        if !self.ui_urls.is_empty() || self.client_id.is_some() && !config.contains_key("AllowedRedirectURIs")
        {
            let origin = |url: &String| url.trim_end_matches('/').trim_end_matches("/ui").to_owned();
            redirects.extend(
                self.ui_urls.iter().map(|url| origin(url) + spine_registry::login::browser::UI_CALLBACK),
            );
            redirects.push(crate::login::CALLBACK.to_owned());
            writeln!(
                streams.err,
                "note: register these redirect addresses at the provider:\n  {}",
                redirects.join("\n  ")
            )?;
        }
        let options = MethodConfig {
            list_claim_mappings: list_claims.collect(),
            client_id: self.client_id.into(),
            client_secret: secret.map(|secret| secret.trim().to_owned()).into(),
            redirect_uris: redirects.into(),
            scopes: self.scopes.into(),
            name_claim: self.name_claim.into(),
            public_keys: keys?.into(),
            jwks_url: self.jwks_url.into(),
            oidc_discovery_url: self.oidc_discovery_url.into(),
            bound_issuer: self.issuer.into(),
            bound_audiences: self.audiences.into(),
            claim_mappings: claims.collect(),
            host: self.kubernetes_host.into(),
            ca_cert: self.kubernetes_ca_cert.map(|pem| text_or_file(pem, streams)).transpose()?.into(),
            ..MethodConfig::default()
        };
        if let Value::Object(options) = json!(options) {
            overlay(&mut config, given(options));
        }
        method.config = Some(config.into());
        set(&mut method.kind, self.kind);
        if method.kind == "oidc" && self.max_token_ttl == Some(Duration::ZERO) {
            return Err(Failure::Usage(
                "a login with a browser always expires; give --max-token-ttl a time".into(),
            ));
        }
        set(&mut method.max_token_ttl, self.max_token_ttl.map(go_duration));
        set(&mut method.description, self.description);
        set(&mut method.display_name, self.display_name);
        Ok(())
    }
}

/// Parses the lifetime of a login. Zero stands for one without an end.
fn login_lifetime(text: &str) -> Result<Duration, &'static str> {
    if text == "never" { Ok(Duration::ZERO) } else { lifetime(text) }
}

/// Removes the fields of a configuration that stand for missing options.
fn given(mut config: Map<String, Value>) -> Value {
    config.retain(|_, value| ![Value::Null, json!([]), json!({})].contains(value));
    config.into()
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
    type Object = model::BindingRule;
    const KIND: ObjectKind = ObjectKind::BindingRule;
    const COMMAND: &'static str = "binding-rule";
    const HEADER: &'static [&'static str] = &["ID", "METHOD", "TYPE", "NAME", "SELECTOR"];

    fn cells(rule: model::BindingRule) -> Vec<String> {
        vec![rule.id, rule.auth_method, rule.bind_type, rule.bind_name, rule.selector]
    }

    fn has_content(&self) -> bool {
        self.bind_name.is_some()
    }

    fn apply(self, rule: &mut model::BindingRule, _: &mut Streams<'_>) -> Result<(), Failure> {
        set(&mut rule.auth_method, self.method);
        set(&mut rule.bind_type, self.bind_type);
        set(&mut rule.bind_name, self.bind_name);
        set(&mut rule.selector, self.selector);
        set(&mut rule.description, self.description);
        Ok(())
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
    type Object = model::PreparedQuery;
    const KIND: ObjectKind = ObjectKind::PreparedQuery;
    const COMMAND: &'static str = "query";
    const HEADER: &'static [&'static str] = &["NAME", "SERVICE", "TAGS", "ID"];
    const OPTIONAL: &'static [&'static str] = &["TAGS"];

    fn cells(query: model::PreparedQuery) -> Vec<String> {
        vec![query.name, query.service.service, query.service.tags.unwrap_or_default().join(", "), query.id]
    }

    fn has_content(&self) -> bool {
        self.service.is_some() || !self.tags.is_empty() || self.only_passing || self.near.is_some()
    }

    fn apply(self, query: &mut model::PreparedQuery, _: &mut Streams<'_>) -> Result<(), Failure> {
        let target = &mut query.service;
        set(&mut target.service, self.service);
        set_list(target.tags.get_or_insert_default(), self.tags);
        set(&mut target.near, self.near);
        target.only_passing |= self.only_passing;
        // The text is stored, and Go's notation has no days.
        let text = |ttl: Duration| match ttl.subsec_millis() {
            0 => format!("{}s", ttl.as_secs()),
            _ => format!("{}ms", ttl.as_millis()),
        };
        set(&mut query.dns.ttl, self.dns_ttl.map(text));
        Ok(())
    }
}

/// Sets a field if its option is given.
pub(super) fn set<T>(field: &mut T, option: Option<T>) {
    if let Some(value) = option {
        *field = value;
    }
}

/// The same for an option that may be repeated.
pub(super) fn set_list<T>(field: &mut Vec<T>, values: Vec<T>) {
    set(field, Some(values).filter(|values| !values.is_empty()));
}

pub(super) fn links(texts: &[String]) -> Vec<Link> {
    texts.iter().map(|text| Link::to(text)).collect()
}

fn names(links: Vec<Link>) -> String {
    links.into_iter().map(|link| link.name).collect::<Vec<_>>().join(", ")
}

fn go_duration(duration: Duration) -> GoDuration {
    Ttl(duration.as_millis().try_into().unwrap_or(u64::MAX)).into()
}
