//! Configuration of an auth method, with Consul's fields.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use spine_core::access::{AuthMethod, AuthMethodKind};
use url::Url;

use super::{Notation, keys::KeySet};
use crate::{
    access::IdentityError,
    jwt::{ALGORITHMS, Algorithm},
    limits::JWT_KEYS_TRIED_MAX,
};

/// Leeway for a missing `exp` or `nbf`, in milliseconds, as in Consul.
const CLAIM_LEEWAY: u64 = 150_000;
/// Allowed difference of the clocks in milliseconds, as in Consul.
const CLOCK_SKEW: u64 = 60_000;

/// Configuration of an auth method.
#[derive(Debug)]
pub(super) enum MethodConfig {
    Jwt(JwtConfig),
    Kubernetes(KubernetesConfig),
    Oidc(Box<OidcConfig>),
}

/// Configuration of an auth method for logins with a browser.
#[derive(Debug)]
pub(super) struct OidcConfig {
    /// Rules for its ID tokens.
    pub(super) jwt: JwtConfig,
    pub(super) provider: KeyAddress,
    pub(super) client_id: String,
    /// True if there is a [client secret](super::client_secret).
    pub(super) has_secret: bool,
    pub(super) redirects: Vec<String>,
    /// Scopes beside `openid`.
    pub(super) scopes: Vec<String>,
    pub(super) acr_values: Vec<String>,
    /// Claim with a person's name.
    pub(super) name_claim: String,
}

/// Fields of the type `oidc`, beside those of [`JwtFields`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct OidcFields {
    oidcclientid: String,
    oidcclientsecret: String,
    allowedredirecturis: Vec<String>,
    oidcscopes: Vec<String>,
    oidcacrvalues: Vec<String>,
    oidcnameclaim: String,
    #[serde(rename = "verboseoidclogging")]
    _verbose_logging: bool,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// Configuration of an auth method for JWTs.
#[derive(Debug)]
pub(super) struct JwtConfig {
    pub(super) source: KeySource,
    bound_issuer: String,
    pub(super) audiences: Vec<String>,
    pub(super) algorithms: Vec<Algorithm>,
    /// Names by the claims, for single values.
    pub(super) claim_mappings: BTreeMap<String, String>,
    /// Names by the claims, for lists.
    pub(super) list_claim_mappings: BTreeMap<String, String>,
    /// Time from the start to the end of a token without `exp`, in milliseconds.
    pub(super) expiration_leeway: u64,
    /// Time from the start to the end of a token without a start, in milliseconds.
    pub(super) not_before_leeway: u64,
    /// Allowed difference of the clocks in milliseconds.
    pub(super) clock_skew: u64,
}

/// Origin of the public keys.
#[derive(Debug)]
pub(super) enum KeySource {
    /// Keys in the configuration.
    Static(Arc<KeySet>),
    /// Keys that are fetched.
    Remote(KeyAddress),
}

/// Address from which keys are fetched.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct KeyAddress {
    pub(super) url: Url,
    /// Root certificates in PEM format. Empty for those of this machine.
    pub(super) ca: Arc<str>,
    /// True if the address is that of an OIDC provider, which names the address of its keys.
    pub(super) is_discovery: bool,
}

/// Configuration of an auth method for service accounts of Kubernetes.
#[derive(Debug)]
pub(super) struct KubernetesConfig {
    pub(super) host: Url,
    pub(super) ca: Arc<str>,
    /// Audiences of which a token must have one. Empty for that of the Kubernetes API.
    pub(super) audiences: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct JwtFields {
    jwtsupportedalgs: Vec<String>,
    boundaudiences: Vec<String>,
    boundissuer: String,
    claimmappings: BTreeMap<String, String>,
    listclaimmappings: BTreeMap<String, String>,
    oidcdiscoveryurl: String,
    oidcdiscoverycacert: Arc<str>,
    jwksurl: String,
    jwkscacert: Arc<str>,
    jwtvalidationpubkeys: Vec<String>,
    expirationleeway: Value,
    notbeforeleeway: Value,
    clockskewleeway: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KubernetesFields {
    host: String,
    cacert: Arc<str>,
    boundaudiences: Vec<String>,
    serviceaccountjwt: String,
}

impl MethodConfig {
    pub(super) fn parse(method: &AuthMethod, notation: Notation) -> Result<Self, IdentityError> {
        match method.kind {
            AuthMethodKind::Jwt => JwtConfig::new(fields(&method.config)?, notation).map(Self::Jwt),
            AuthMethodKind::Kubernetes => {
                KubernetesConfig::new(fields(&method.config)?).map(Self::Kubernetes)
            }
            AuthMethodKind::Oidc => {
                OidcConfig::new(fields(&method.config)?, notation).map(Box::new).map(Self::Oidc)
            }
        }
    }

    /// Configuration for JWTs that are credentials.
    pub(super) fn jwt(&self) -> Option<&JwtConfig> {
        match self {
            Self::Jwt(config) => Some(config),
            Self::Kubernetes(_) | Self::Oidc(_) => None,
        }
    }
}

impl JwtConfig {
    fn new(fields: JwtFields, notation: Notation) -> Result<Self, IdentityError> {
        let leeway = |value: &Value, default| leeway(value, default, notation);
        check_targets("ClaimMappings", &fields.claimmappings)?;
        check_targets("ListClaimMappings", &fields.listclaimmappings)?;
        Ok(Self {
            source: KeySource::new(&fields)?,
            algorithms: algorithms(&fields.jwtsupportedalgs)?,
            bound_issuer: if fields.oidcdiscoveryurl.is_empty() {
                fields.boundissuer
            } else {
                fields.oidcdiscoveryurl
            },
            audiences: fields.boundaudiences,
            claim_mappings: fields.claimmappings,
            list_claim_mappings: fields.listclaimmappings,
            expiration_leeway: leeway(&fields.expirationleeway, CLAIM_LEEWAY)?,
            not_before_leeway: leeway(&fields.notbeforeleeway, CLAIM_LEEWAY)?,
            clock_skew: leeway(&fields.clockskewleeway, CLOCK_SKEW)?,
        })
    }

    /// Checks what is required of a configuration that is written now. Stored ones work without it.
    pub(super) fn check_new(&self) -> Result<(), IdentityError> {
        if self.accepts_any_audience() {
            return Err(invalid(
                "'BoundAudiences' must be set with 'OIDCDiscoveryURL'; otherwise every service that gets a JWT of this \
                 provider could use it here. Set it to the claim \"aud\" of the JWTs that are meant for this cluster",
            ));
        }
        let KeySource::Static(keys) = &self.source else {
            return Ok(());
        };
        if let Some(at) = keys.first_unsupported() {
            return Err(invalid(&format!(
                "JWTValidationPubKeys[{at}] is on an unsupported curve; use P-256, P-384, Ed25519 or RSA"
            )));
        }
        let has_too_many =
            |algorithm: &Algorithm| keys.candidates(*algorithm, None).count() > JWT_KEYS_TRIED_MAX;
        if self.algorithms.iter().any(has_too_many) {
            return Err(invalid(&format!(
                "JWTValidationPubKeys has more than {JWT_KEYS_TRIED_MAX} keys for one algorithm, and each is tried for \
                 every JWT; remove old keys, or set JWKSURL"
            )));
        }
        Ok(())
    }

    /// Issuer whose tokens are accepted. `None` if the method accepts all that its keys have signed.
    pub(super) fn issuer(&self) -> Option<&str> {
        Some(self.bound_issuer.as_str()).filter(|issuer| !issuer.is_empty())
    }

    /// True for a method with discovery and without audiences, which only release 0.4.0 stored.
    pub(super) fn accepts_any_audience(&self) -> bool {
        self.audiences.is_empty()
            && matches!(&self.source, KeySource::Remote(address) if address.is_discovery)
    }
}

impl OidcConfig {
    fn new(own: OidcFields, notation: Notation) -> Result<Self, IdentityError> {
        let mut others: JwtFields = fields(&Value::Object(own.others).to_string())?;
        let required = [
            ("OIDCDiscoveryURL", others.oidcdiscoveryurl.is_empty()),
            ("OIDCClientID", own.oidcclientid.is_empty()),
            ("AllowedRedirectURIs", own.allowedredirecturis.is_empty()),
        ];
        if let Some((field, _)) = required.into_iter().find(|(_, is_missing)| *is_missing) {
            return Err(invalid(&format!("'{field}' must be set for type \"oidc\"")));
        }
        for redirect in &own.allowedredirecturis {
            address("AllowedRedirectURIs", redirect)?;
        }
        if others.boundaudiences.is_empty() {
            others.boundaudiences.push(own.oidcclientid.clone());
        }
        let jwt = JwtConfig::new(others, notation)?;
        let KeySource::Remote(provider) = &jwt.source else {
            unreachable!("there is an address, and only one source")
        };
        Ok(Self {
            provider: provider.clone(),
            jwt,
            client_id: own.oidcclientid,
            has_secret: !own.oidcclientsecret.is_empty(),
            redirects: own.allowedredirecturis,
            scopes: own.oidcscopes,
            acr_values: own.oidcacrvalues,
            name_claim: Some(own.oidcnameclaim)
                .filter(|it| !it.is_empty())
                .unwrap_or_else(|| "email".to_owned()),
        })
    }
}

impl KeySource {
    fn new(fields: &JwtFields) -> Result<Self, IdentityError> {
        let oidc = &fields.oidcdiscoveryurl;
        let jwks = &fields.jwksurl;
        let keys = &fields.jwtvalidationpubkeys;
        let given =
            usize::from(!oidc.is_empty()) + usize::from(!jwks.is_empty()) + usize::from(!keys.is_empty());
        if given != 1 {
            return Err(invalid(
                "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type \"jwt\"",
            ));
        }
        if !fields.jwkscacert.is_empty() && jwks.is_empty() {
            return Err(invalid("'JWKSCACert' should not be set unless 'JWKSURL' is set"));
        }
        if !fields.oidcdiscoverycacert.is_empty() && oidc.is_empty() {
            return Err(invalid("'OIDCDiscoveryCACert' should not be set unless 'OIDCDiscoveryURL' is set"));
        }
        if !oidc.is_empty() && !fields.boundissuer.is_empty() {
            return Err(invalid(
                "'BoundIssuer' must not be set with 'OIDCDiscoveryURL', which is the issuer",
            ));
        }
        if !keys.is_empty() {
            return Ok(Self::Static(Arc::new(KeySet::from_pem(keys)?)));
        }
        let (name, url, ca) = if jwks.is_empty() {
            ("OIDCDiscoveryURL", oidc, &fields.oidcdiscoverycacert)
        } else {
            ("JWKSURL", jwks, &fields.jwkscacert)
        };
        Ok(Self::Remote(KeyAddress {
            url: address(name, url)?,
            ca: certificates(name, ca)?,
            is_discovery: jwks.is_empty(),
        }))
    }
}

impl KubernetesConfig {
    fn new(fields: KubernetesFields) -> Result<Self, IdentityError> {
        if !fields.serviceaccountjwt.is_empty() {
            return Err(IdentityError::Unsupported(
                "Config.ServiceAccountJWT, because secrets aren't stored; start the servers with --kubernetes-token-file \
                 instead"
                    .into(),
            ));
        }
        if fields.host.is_empty() {
            return Err(invalid("Config.Host is required"));
        }
        if fields.cacert.is_empty() {
            return Err(invalid("Config.CACert is required"));
        }
        let host = if fields.host.contains("://") { fields.host } else { format!("https://{}", fields.host) };
        Ok(Self {
            host: address("Host", &host)?,
            ca: certificates("CACert", &fields.cacert)?,
            audiences: fields.boundaudiences,
        })
    }
}

/// Reads the fields without regard to their case, as Consul does.
fn fields<T: DeserializeOwned>(config: &str) -> Result<T, IdentityError> {
    let config: Map<String, Value> =
        serde_json::from_str(config).map_err(|error| invalid(&error.to_string()))?;
    let present = config.into_iter().filter(|(_, value)| !value.is_null());
    let folded: Map<_, _> = present.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    serde_json::from_value(Value::Object(folded)).map_err(|error| invalid(&error.to_string()))
}

fn algorithms(names: &[String]) -> Result<Vec<Algorithm>, IdentityError> {
    if names.is_empty() {
        return Ok(ALGORITHMS.into());
    }
    let known = |name: &String| {
        Algorithm::named(name).ok_or_else(|| invalid(&format!("Invalid supported algorithm: {name}")))
    };
    names.iter().map(known).collect()
}

/// Checks that no two claims are mapped to the same name.
fn check_targets(field: &str, mappings: &BTreeMap<String, String>) -> Result<(), IdentityError> {
    let mut targets: Vec<_> = mappings.values().collect();
    targets.sort_unstable();
    match targets.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(invalid(&format!("{field} contains multiple mappings for key {:?}", pair[0]))),
        None => Ok(()),
    }
}

fn address(field: &str, text: &str) -> Result<Url, IdentityError> {
    let url = Url::parse(text).map_err(|error| invalid(&format!("{field}: {error}")))?;
    if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
        return Err(invalid(&format!("{field} must be an http or https URL")));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(invalid(&format!("{field} must not contain a password, because it would be stored")));
    }
    Ok(url)
}

fn certificates(field: &str, text: &Arc<str>) -> Result<Arc<str>, IdentityError> {
    if text.is_empty() || text.contains("-----BEGIN CERTIFICATE-----") {
        return Ok(text.clone());
    }
    Err(invalid(&format!("{field}: could not parse CA PEM value successfully")))
}

/// Leeway in milliseconds. 0 means the default, and a negative one none.
fn leeway(value: &Value, default: u64, notation: Notation) -> Result<u64, IdentityError> {
    if value.is_null() {
        return Ok(default);
    }
    match (notation.duration)(value) {
        Some(0) => Ok(default),
        Some(nanos) => Ok(u64::try_from(nanos).unwrap_or(0) / 1_000_000),
        None => Err(invalid(&format!("invalid leeway {value}"))),
    }
}

fn invalid(text: &str) -> IdentityError {
    IdentityError::Configuration(text.into())
}
