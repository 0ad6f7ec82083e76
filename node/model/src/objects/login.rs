//! Auth methods and binding rules.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use spine_core::access::BindingKind;

use super::{Object, Variables, read_strictly};
use crate::{Error, Unread, duration::GoDuration};

/// Issuer whose credentials can log in. Its configuration is stored as it was sent.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AuthMethod<Config: Default = Value> {
    /// Name.
    pub name: String,
    /// `jwt` or `kubernetes`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Name for people.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Description, for people.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Time after which the token of a login expires. Zero for never.
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "GoDuration::is_zero")]
    pub max_token_ttl: GoDuration,
    /// `local`, which is the default, or `global`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token_locality: String,
    /// Fields of [`MethodConfig`]. Missing in Consul's lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<Config>,
    /// Template for the names of tokens, which each of Consul's responses has. Tokens have no names here.
    #[serde(skip_serializing)]
    pub token_name_format: Unread,
}

/// Declares the fields of a configuration, each with Consul's name.
macro_rules! method_config {
    ($($field:ident: $name:literal,)+) => {
        /// Configuration of an auth method of any type. A login checks the values.
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(default)]
        pub struct MethodConfig {$(
            #[doc = concat!("Consul's `", $name, "`.")]
            #[serde(rename = $name, skip_serializing_if = "Value::is_null")]
            pub $field: Value,
        )+}
    };
}

method_config! {
    public_keys: "JWTValidationPubKeys",
    jwks_url: "JWKSURL",
    jwks_ca_cert: "JWKSCACert",
    oidc_discovery_url: "OIDCDiscoveryURL",
    oidc_discovery_ca_cert: "OIDCDiscoveryCACert",
    bound_issuer: "BoundIssuer",
    bound_audiences: "BoundAudiences",
    algorithms: "JWTSupportedAlgs",
    claim_mappings: "ClaimMappings",
    list_claim_mappings: "ListClaimMappings",
    expiration_leeway: "ExpirationLeeway",
    not_before_leeway: "NotBeforeLeeway",
    clock_skew_leeway: "ClockSkewLeeway",
    client_id: "OIDCClientID",
    client_secret: "OIDCClientSecret",
    redirect_uris: "AllowedRedirectURIs",
    scopes: "OIDCScopes",
    acr_values: "OIDCACRValues",
    name_claim: "OIDCNameClaim",
    verbose_logging: "VerboseOIDCLogging",
    host: "Host",
    ca_cert: "CACert",
    service_account_jwt: "ServiceAccountJWT",
}

/// Right that the logins of an auth method get.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BindingRule {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Description, for people.
    pub description: String,
    /// Name of the auth method.
    pub auth_method: String,
    /// Filter for the claims. Empty for every login.
    pub selector: String,
    /// Kind of the right: see [`kind`](Self::kind).
    pub bind_type: String,
    /// Name of the service, node, role, policy or template. It may contain claims.
    pub bind_name: String,
    /// Values for a template. They may contain claims.
    #[serde(skip_serializing_if = "Variables::is_empty")]
    pub bind_vars: Variables,
}

impl BindingRule {
    /// Kind of the right. `None` if `bind_type` is unknown.
    pub fn kind(&self) -> Option<BindingKind> {
        use BindingKind::{Node, Policy, Role, Service, Template};
        [Service, Node, Role, Policy, Template]
            .into_iter()
            .find(|kind| Self::type_of(*kind) == self.bind_type)
    }

    /// Word for a kind in `bind_type`.
    pub fn type_of(kind: BindingKind) -> &'static str {
        match kind {
            BindingKind::Service => "service",
            BindingKind::Node => "node",
            BindingKind::Role => "role",
            BindingKind::Policy => "policy",
            BindingKind::Template => "templated-policy",
        }
    }
}

impl Object for AuthMethod {
    fn id_mut(&mut self) -> Option<&mut String> {
        None
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.name)
    }

    /// Also checks the names in the configuration, and spells them as Consul does.
    fn read_strictly(json: &str) -> Result<Self, Error> {
        let AuthMethod {
            name, kind, display_name, description, max_token_ttl, token_locality, config, ..
        } = read_strictly::<AuthMethod<MethodConfig>>(json)?;
        let config = config.map(|config| serde_json::json!(config));
        Ok(Self {
            name,
            kind,
            display_name,
            description,
            max_token_ttl,
            token_locality,
            config,
            ..Self::default()
        })
    }
}

impl Object for BindingRule {
    fn id_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.id)
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        None
    }
}
