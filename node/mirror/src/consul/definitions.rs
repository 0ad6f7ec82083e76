//! Reads what Consul has beside keys and services, for an import.

use futures::future::try_join_all;
use reqwest::{Method, StatusCode};
use serde_json::{Map, Value};
use spine_core::ConfigKind;

use super::{Consul, escaped, header, keys};
use crate::{Error, Result};

/// Objects that are read at the same time.
const READS_AT_ONCE: usize = 16;

/// Access rules, config entries and prepared queries, as Consul's API returns them. It has no `Debug`,
/// because it contains secrets.
#[derive(Default)]
pub struct Definitions {
    /// Name of the datacenter.
    pub datacenter: String,
    /// True if names without a rule are allowed, as without ACLs. `None` if Consul doesn't say.
    pub allows_by_default: Option<bool>,
    /// Major and minor number of Consul's release. `None` if the credential may not read the agent.
    pub release: Option<(u32, u32)>,
    /// Names of the registered services.
    pub services: Vec<String>,
    /// Names of the registered nodes.
    pub nodes: Vec<String>,
    /// Policies with their rules. One that a cutover has switched to read allows writes again.
    pub policies: Vec<Value>,
    /// Roles.
    pub roles: Vec<Value>,
    /// Tokens. Their secrets are `<hidden>` unless the credential may write them.
    pub tokens: Vec<Value>,
    /// Auth methods with their configuration.
    pub auth_methods: Vec<Value>,
    /// Binding rules.
    pub binding_rules: Vec<Value>,
    /// Config entries.
    pub config_entries: Vec<Value>,
    /// Single intentions of a Consul before 1.9, which has no config entries for them.
    pub intentions: Vec<Value>,
    /// Prepared queries.
    pub prepared_queries: Vec<Value>,
    /// Lists that may be incomplete.
    pub unread: Vec<Unread>,
}

/// List of which the credential may not read all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unread {
    /// Policies, roles, tokens, auth methods and binding rules. None was read.
    AccessRules,
    /// Config entries of one kind.
    ConfigKind(ConfigKind),
    /// Config entries and intentions of some services.
    Services,
    /// Some prepared queries.
    PreparedQueries,
}

impl Consul {
    /// Reads everything, with the config entries of these kinds.
    pub(crate) async fn definitions(&self, kinds: &[ConfigKind]) -> Result<Definitions> {
        // The nearest one is listed first.
        let datacenters: Vec<String> = self.fetch("/v1/catalog/datacenters").await?;
        let datacenter = datacenters.into_iter().next().unwrap_or_default();
        let mut found = Definitions { datacenter, ..Definitions::default() };
        let has_acls = match self.list_of("acl/policies").await {
            Ok(policies) => {
                self.add_access_rules(policies, &mut found).await?;
                true
            }
            Err(Error::Refused { text, .. }) if text.contains("ACL support disabled") => false,
            Err(error) if is_denied(&error) => {
                found.unread.push(Unread::AccessRules);
                true
            }
            Err(error) => return Err(error),
        };
        if has_acls {
            self.add_settings(&mut found).await?;
        } else {
            found.allows_by_default = Some(true);
        }
        let services: Map<String, Value> = self.fetch("/v1/catalog/services?consistent").await?;
        found.services = services.into_iter().map(|(name, _)| name).collect();
        let nodes = self.list_of("catalog/nodes").await?;
        found.nodes = nodes.iter().filter_map(|node| Some(node["Node"].as_str()?.to_owned())).collect();
        for kind in kinds {
            self.add_config_entries(*kind, &mut found).await?;
        }
        if !self.reads_all_intentions().await? {
            found.unread.push(Unread::Services);
        }
        found.prepared_queries = self.list_of("query").await?;
        // Only a token that may write tokens gets their secrets, and all queries.
        let is_hidden = |token: &Value| token["SecretID"] == "<hidden>";
        if has_acls && (found.tokens.is_empty() || found.tokens.iter().any(is_hidden)) {
            found.unread.push(Unread::PreparedQueries);
        }
        Ok(found)
    }

    async fn add_access_rules(&self, policies: Vec<Value>, found: &mut Definitions) -> Result<()> {
        found.policies = self.completed("acl/policy", "ID", policies).await?;
        for policy in &mut found.policies {
            let text = |field: &str| policy[field].as_str().unwrap_or_default();
            if let Some(rules) = keys::before_cutover(text("Name"), text("Rules")) {
                policy["Rules"] = rules.into();
            }
        }
        found.roles = self.list_of("acl/roles").await?;
        found.tokens = self.completed("acl/token", "AccessorID", self.list_of("acl/tokens").await?).await?;
        let methods = self.list_of("acl/auth-methods").await?;
        found.auth_methods = self.completed("acl/auth-method", "Name", methods).await?;
        found.binding_rules = self.list_of("acl/binding-rules").await?;
        Ok(())
    }

    async fn add_config_entries(&self, kind: ConfigKind, found: &mut Definitions) -> Result<()> {
        match self.read(&format!("/v1/config/{}?consistent", kind.as_str())).await {
            Ok(answer) => {
                found.config_entries.extend(objects(answer.value));
                found.unread.extend(answer.is_filtered.then_some(Unread::ConfigKind(kind)));
            }
            // This release of Consul has no such entries.
            Err(Error::Refused { text, .. }) if text.contains("invalid config entry kind") => {
                if kind == ConfigKind::ServiceIntentions {
                    found.intentions = self.list_of("connect/intentions").await?;
                }
            }
            Err(error) if is_denied(&error) => found.unread.push(Unread::ConfigKind(kind)),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn list_of(&self, path: &str) -> Result<Vec<Value>> {
        self.fetch(&format!("/v1/{path}?consistent")).await.map(objects)
    }

    /// Reads each row of a list by itself, because lists lack rules, secrets and configurations. Leaves out
    /// the rows that were deleted meanwhile.
    async fn completed(&self, path: &str, id_field: &str, listed: Vec<Value>) -> Result<Vec<Value>> {
        let complete = async |row: &Value| {
            // A legacy token has no accessor id for its first seconds.
            let Some(id) = row[id_field].as_str().filter(|id| !id.is_empty()) else {
                return Ok(Some(row.clone()));
            };
            match self.fetch(&format!("/v1/{path}/{}?consistent", escaped(id.as_bytes()))).await {
                Err(Error::Refused { status, text })
                    if status == StatusCode::NOT_FOUND || text.contains("ACL not found") =>
                {
                    Ok(None)
                }
                fetched => fetched.map(|fields| Some(Value::Object(fields))),
            }
        };
        let mut all = Vec::new();
        for rows in listed.chunks(READS_AT_ONCE) {
            all.extend(try_join_all(rows.iter().map(&complete)).await?.into_iter().flatten());
        }
        Ok(all)
    }

    async fn add_settings(&self, found: &mut Definitions) -> Result<()> {
        let response = self.request(Method::GET, "/v1/agent/self").send().await?;
        let allows = header(&response, "x-consul-default-acl-policy").map(|policy| policy == "allow");
        let agent: Value = serde_json::from_slice(&response.bytes().await?).unwrap_or_default();
        // Older releases tell it only a token that may read the agent.
        let policy = agent["DebugConfig"]["ACLDefaultPolicy"].as_str();
        found.allows_by_default = allows.or(policy.map(|policy| policy == "allow"));
        let version = agent["Config"]["Version"].as_str().unwrap_or_default();
        let mut numbers = version.split('.').map_while(|number| number.parse().ok());
        found.release = numbers.next().zip(numbers.next());
        Ok(())
    }
}

/// Rows of a list. Go writes an empty one as `null`.
fn objects(list: Option<Vec<Map<String, Value>>>) -> Vec<Value> {
    list.into_iter().flatten().map(Value::Object).collect()
}

/// True if the token exists, and lacks a right.
fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Refused { text, .. } if text.contains("Permission denied"))
}
