//! Entry `jwt-provider`: an issuer of JWTs that gateways accept.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use url::Url;

use super::OtherFields;
use crate::config_entry::{Fields, edit};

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

edit::objects! {
    struct KeySet {
        local: LocalKeys = "Local",
        remote: RemoteKeys = "Remote",
    }

    struct LocalKeys {
        jwks: String = "JWKS",
        filename: String = "Filename",
    }

    struct RemoteKeys {
        uri: String = "URI",
        cluster: KeyServer = "JWKSCluster",
    }

    struct KeyServer {
        certificates: Certificates = "TLSCertificates",
    }

    struct Certificates {
        trusted_ca: TrustedCa = "TrustedCA",
    }

    struct TrustedCa {
        filename: String = "Filename",
    }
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
    /// Reads the text of a stored entry. Release 0.5.0 accepted any type within `JSONWebKeySet`, so a value of another
    /// type counts as missing there.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields: Fields = serde_json::from_str(text).ok()?;
        let key_set = edit::take(&mut fields, "JSONWebKeySet");
        fields.remove("JSONWebKeySet");
        Some(Self { key_set, ..Self::deserialize(fields).ok()? })
    }

    /// Source of the keys, or the reason why there is none.
    pub fn keys(&self) -> Result<JwtKeys, String> {
        fn given(text: &str) -> Option<&str> {
            Some(text).filter(|text| !text.is_empty())
        }
        let KeySet { local, remote, .. } = &self.key_set;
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_jwt_provider_of_release_0_5_0_keeps_its_keys() {
        let trusted = json!({"Filename": "ca.pem"});
        for (local, trusted, expected) in [
            (json!({}), trusted.clone(), Some("ca.pem")),
            (json!(""), trusted.clone(), Some("ca.pem")),
            (json!({"JWKS": false}), json!([trusted]), None),
        ] {
            let cluster = json!({"TLSCertificates": {"TrustedCA": trusted}});
            let remote = json!({"URI": "https://example.com/keys", "JWKSCluster": cluster});
            let stored = json!({"JSONWebKeySet": {"Local": local, "Remote": remote}}).to_string();
            let keys = JwtProvider::parse(&stored).expect("it is readable").keys();
            let Ok(JwtKeys::Remote { ca_file, .. }) = &keys else { panic!("{stored}: {keys:?}") };
            assert_eq!(ca_file.as_deref(), expected, "{stored}");
        }
    }
}
