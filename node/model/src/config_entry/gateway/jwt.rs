//! Entry `jwt-provider`: an issuer of JWTs that gateways accept.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use url::Url;

use super::OtherFields;

/// Issuer of JWTs.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JwtProvider {
    /// Required value of the claim `iss`. Empty for any.
    pub issuer: String,
    /// Accepted values of the claim `aud`. Empty for any.
    pub audiences: Vec<String>,
    /// Tolerance for the times in a token. 0 for Envoy's default, which is 60.
    pub clock_skew_seconds: u32,
    #[serde(rename = "JSONWebKeySet")]
    key_set: KeySet,
    #[serde(rename = "Meta")]
    _meta: IgnoredAny,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct KeySet {
    local: LocalKeys,
    remote: RemoteKeys,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LocalKeys {
    #[serde(rename = "JWKS")]
    jwks: String,
    filename: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RemoteKeys {
    #[serde(rename = "URI")]
    uri: String,
    #[serde(rename = "JWKSCluster")]
    cluster: KeyServer,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct KeyServer {
    #[serde(rename = "TLSCertificates")]
    certificates: Certificates,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Certificates {
    #[serde(rename = "TrustedCA")]
    trusted_ca: TrustedCa,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TrustedCa {
    filename: String,
}

/// Source of a provider's public keys, which are a JWKS document.
#[derive(Debug)]
pub enum JwtKeys {
    /// The document itself.
    Inline(String),
    /// File on the gateway's machine.
    File(String),
    /// Address from which the gateway fetches it.
    Remote {
        /// URL with the scheme `http` or `https`.
        url: Url,
        /// File with the CAs for `https`. Default: those of the gateway's machine.
        ca_file: Option<String>,
    },
}

impl JwtProvider {
    /// Source of the keys, or the reason why there is none.
    pub fn keys(&self) -> Result<JwtKeys, String> {
        fn given(text: &str) -> Option<&str> {
            Some(text).filter(|text| !text.is_empty())
        }
        let KeySet { local, remote } = &self.key_set;
        match (given(&local.jwks), given(&local.filename), given(&remote.uri)) {
            (Some(encoded), None, None) => {
                let document = BASE64_STANDARD.decode(encoded).ok();
                let document = document.and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
                let document = document.filter(|document| document["keys"].is_array());
                let document = document
                    .ok_or("JSONWebKeySet.Local.JWKS must be a JSON document with \"keys\", in base64")?;
                Ok(JwtKeys::Inline(document.to_string()))
            }
            (None, Some(file), None) => Ok(JwtKeys::File(file.into())),
            (None, None, Some(url)) => {
                let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
                Ok(JwtKeys::Remote {
                    url: url.ok_or("JSONWebKeySet.Remote.URI must be a URL with http or https")?,
                    ca_file: given(&remote.cluster.certificates.trusted_ca.filename).map(str::to_owned),
                })
            }
            _ => Err("JSONWebKeySet needs exactly one of Local.JWKS, Local.Filename and Remote.URI".into()),
        }
    }
}
