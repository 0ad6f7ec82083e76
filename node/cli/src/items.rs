//! Items that `spine apply` and `spine mirror import` write: their kinds and names, and the requests that
//! check, write and delete objects.

use std::fmt;

use serde::{
    Deserialize,
    de::{DeserializeOwned, IntoDeserializer, value},
};
use serde_json::Value;
use spine_client::{
    Client, Error,
    proto::{self as v1, ObjectKind},
};
use spine_core::{
    ConfigKind,
    access::{Access, NamePattern, Resource, Rule},
};
use spine_model::{
    names::is_same,
    objects::{Policy, Stored},
    rules::decode_rules,
};

/// Warning for a change or a removal of a binding rule.
pub(crate) const EARLIER_LOGINS: &str =
    "earlier logins keep their rights until they expire; `spine token delete` ends those of a subject";

/// Identity of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ItemId {
    pub(crate) kind: Kind,
    /// Name. In files, an external service has `NODE/ID`, and a binding rule `AUTH-METHOD/NAME`. In an import,
    /// tokens, binding rules and prepared queries have their ids.
    pub(crate) name: String,
}

/// Kind of an item. An item refers only to those of earlier kinds, or a config entry to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Policy,
    Team,
    Role,
    /// Token. Only an import has them.
    Token,
    AuthMethod,
    BindingRule,
    /// Node of external services. They define it.
    Node,
    ExternalService,
    PreparedQuery,
    Key,
    Config(ConfigKind),
}

impl ItemId {
    /// Identity in Spine: in lower case for kinds in which case doesn't count.
    pub(crate) fn new(kind: Kind, name: &str) -> Self {
        let has_case = !matches!(kind, Kind::Config(_) | Kind::PreparedQuery | Kind::Node);
        Self { kind, name: if has_case { name.to_owned() } else { name.to_ascii_lowercase() } }
    }

    /// Identity in Consul, which tells all spellings apart.
    pub(crate) fn spelled(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }
}

impl fmt::Display for ItemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), self.name)
    }
}

impl Kind {
    pub(crate) const INTENTIONS: Self = Self::Config(ConfigKind::ServiceIntentions);

    /// Kinds that files define.
    pub(crate) fn in_files() -> impl Iterator<Item = Self> {
        let governance = [Self::Policy, Self::Team, Self::Role, Self::AuthMethod, Self::BindingRule];
        let others = [Self::Node, Self::ExternalService, Self::PreparedQuery, Self::Key];
        governance.into_iter().chain(others).chain(config_kinds().map(Self::Config))
    }

    /// Finds a kind that files define by its name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::in_files().find(|kind| kind.as_str() == name)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::Team => "team",
            Self::Role => "role",
            Self::Token => "token",
            Self::AuthMethod => "auth-method",
            Self::BindingRule => "binding-rule",
            Self::Node => "node",
            Self::ExternalService => "external-service",
            Self::PreparedQuery => "prepared-query",
            Self::Key => "key",
            Self::Config(kind) => kind.as_str(),
        }
    }

    /// Kind in the API for objects, if that has such items.
    pub(crate) fn object(self) -> Option<ObjectKind> {
        match self {
            Self::Policy => Some(ObjectKind::Policy),
            Self::Team => Some(ObjectKind::Team),
            Self::Role => Some(ObjectKind::Role),
            Self::Token => Some(ObjectKind::Token),
            Self::AuthMethod => Some(ObjectKind::AuthMethod),
            Self::BindingRule => Some(ObjectKind::BindingRule),
            Self::PreparedQuery => Some(ObjectKind::PreparedQuery),
            Self::Node | Self::ExternalService | Self::Key | Self::Config(_) => None,
        }
    }
}

/// All kinds of config entries. They are decoded from their numbers, so that a new kind needs no line here.
pub(crate) fn config_kinds() -> impl Iterator<Item = ConfigKind> {
    let kind =
        |number: u32| ConfigKind::deserialize(IntoDeserializer::<value::Error>::into_deserializer(number));
    (0..u32::MAX).map(kind).map_while(Result::ok)
}

/// Request to write an object. It has the form of JSON, which the servers of every release take.
pub(crate) struct ObjectWrite(v1::PutObjectRequest);

impl ObjectWrite {
    pub(crate) fn new(kind: ObjectKind, fields: &Value) -> Self {
        Self(v1::PutObjectRequest { kind: kind.into(), json: fields.to_string(), ..Default::default() })
    }

    /// The same for an object of another cluster, which keeps its id.
    pub(crate) fn imported(self) -> Self {
        Self(v1::PutObjectRequest { imported: true, ..self.0 })
    }

    /// Has the cluster check the object as if the `assumed` ones existed. Nothing is written.
    pub(crate) async fn check(
        self,
        client: &Client,
        assumed: &[ItemId],
    ) -> Result<v1::PutObjectResponse, Error> {
        let assumed = assumed.iter().map(|id| format!("{}/{}", id.kind.as_str(), id.name)).collect();
        client.objects().put(v1::PutObjectRequest { check_only: true, assumed, ..self.0 }).await
    }

    /// Writes the object. `None` if the stored one has another index than the expected one.
    pub(crate) async fn put(self, client: &Client, expected: u64) -> Result<Option<v1::Object>, Error> {
        let request = v1::PutObjectRequest { expected_index: Some(expected), ..self.0 };
        Ok(client.objects().put(request).await?.object)
    }
}

/// Explains each part of a written object that has no effect or a surprising one, in a sentence.
pub(crate) fn warnings(response: &v1::PutObjectResponse) -> impl Iterator<Item = String> {
    let of_fields = response.ignored_fields.iter().map(|path| {
        let reason = match path.split('[').next().unwrap_or_default() {
            "Rules" | "ServiceIdentities" | "NodeIdentities" | "TemplatedPolicies" => {
                ": it is limited to other datacenters than the cluster's"
            }
            "Template" => ": it lacks the Type name_prefix_match",
            "Service.Failover" => ": no cluster is linked yet",
            _ => "",
        };
        format!("the field {path} has no effect{reason}")
    });
    let object = response.object.as_ref().filter(|_| response.changed).and_then(stored::<Value>);
    let of_method = object.filter(|it| lacks_audience(&it.object)).map(|_| {
        "without BoundAudiences (--audience), pods log in with tokens that are valid for the Kubernetes API".to_owned()
    });
    of_fields.chain(of_method).chain(response.warnings.clone())
}

/// True for an auth method of Kubernetes that takes the pods' own tokens.
fn lacks_audience(method: &Value) -> bool {
    let mut config = method["Config"].as_object().into_iter().flatten();
    method["Type"] == "kubernetes"
        && !config.any(|(name, list)| is_same(name, "BoundAudiences") && !list[0].is_null())
}

/// Names the rules of a written policy that do less than they seem to.
pub(crate) async fn policy_warnings(client: &Client, response: &v1::PutObjectResponse) -> Vec<String> {
    let policy = response.object.as_ref().filter(|_| response.changed).and_then(stored::<Policy>);
    let rules = policy.and_then(|it| decode_rules(&it.object.rules?)).unwrap_or_default();
    let mut warnings = Vec::new();
    for rule in &rules {
        let (NamePattern::Exact(name) | NamePattern::Prefix(name)) = &rule.names else { continue };
        // The right to a service includes one to its intentions, which a policy doesn't write by itself.
        let is_written = rule.resource != Resource::Intention;
        if let Some(start) = name.strip_suffix(b"*").filter(|_| is_written).map(String::from_utf8_lossy) {
            let resource = rule.resource.as_str();
            warnings.push(format!(
                "in a policy, the * of \"{start}*\" is only that character; write {resource}_prefix {start:?}"
            ));
        }
    }
    let hides = |rule: &Rule| {
        rule.access == Access::Deny
            && matches!(rule.resource, Resource::Key | Resource::Service | Resource::Node)
    };
    if rules.iter().any(hides)
        && client.governance.status().await.is_ok_and(|it| it.mode() == v1::GovernanceMode::Writes)
    {
        warnings.push("in the mode writes a deny stops only writes, and everybody reads; see `spine governance mode all --keep-discovery`".to_owned());
    }
    warnings
}

/// Reads an object of a response. Its JSON form is the one that the servers of every release send.
pub(crate) fn stored<T: DeserializeOwned>(object: &v1::Object) -> Option<Stored<T>> {
    serde_json::from_str(&object.json).ok()
}

/// Deletes an object. Returns false if it is missing, or has another index than the expected one.
pub(crate) async fn delete_object(
    client: &Client,
    kind: ObjectKind,
    name: String,
    expected_index: Option<u64>,
) -> Result<bool, Error> {
    let request = v1::DeleteObjectRequest { kind: kind.into(), name, expected_index };
    Ok(client.objects().delete(request).await?.deleted)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::lacks_audience;

    #[test]
    fn only_a_method_of_kubernetes_without_an_audience_lacks_one() {
        assert!(lacks_audience(&json!({"Type": "kubernetes", "Config": {"BoundAudiences": []}})));
        assert!(!lacks_audience(&json!({"Type": "kubernetes", "Config": {"bound_audiences": ["spine"]}})));
        assert!(!lacks_audience(&json!({"Name": "web"})));
    }
}
