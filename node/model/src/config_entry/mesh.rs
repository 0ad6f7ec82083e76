//! Content of the entry `mesh`: settings of all sidecars. The fields are Consul's.

use serde::Deserialize;
use spine_core::ConfigEntry;

use super::dormant;

/// Cipher suites for TLS 1.2 and older, by their names in Consul and in Envoy.
const CIPHER_SUITES: [(&str, &str); 10] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "ECDHE-ECDSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "ECDHE-ECDSA-AES128-SHA"),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA", "ECDHE-ECDSA-AES256-SHA"),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "ECDHE-RSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-RSA-CHACHA20-POLY1305"),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", "ECDHE-RSA-AES128-SHA"),
    ("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA", "ECDHE-RSA-AES256-SHA"),
];

/// Entry `mesh`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Mesh {
    /// TLS between proxies.
    #[serde(rename = "TLS")]
    pub tls: MeshTls,
    /// Treatment of requests.
    #[serde(rename = "HTTP")]
    pub http: MeshHttp,
}

/// TLS between proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MeshTls {
    /// Settings of the service's sidecar.
    pub incoming: TlsLimits,
    /// Settings of the caller's sidecar or gateway.
    pub outgoing: TlsLimits,
}

/// Versions and cipher suites that one side of TLS accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct TlsLimits {
    /// Oldest version.
    #[serde(rename = "TLSMinVersion")]
    pub min_version: TlsVersion,
    /// Newest version.
    #[serde(rename = "TLSMaxVersion")]
    pub max_version: TlsVersion,
    /// Cipher suites for TLS 1.2 and older. Empty for those of Envoy.
    #[serde(rename = "CipherSuites")]
    pub cipher_suites: Vec<String>,
}

/// Version of TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[expect(missing_docs, reason = "the names say it")]
pub enum TlsVersion {
    #[default]
    #[serde(rename = "TLS_AUTO", alias = "")]
    Unset,
    #[serde(rename = "TLSv1_0")]
    V1_0,
    #[serde(rename = "TLSv1_1")]
    V1_1,
    #[serde(rename = "TLSv1_2")]
    V1_2,
    #[serde(rename = "TLSv1_3")]
    V1_3,
}

/// Treatment of requests in the mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MeshHttp {
    /// True if services aren't told the identity of their caller.
    pub sanitize_x_forwarded_client_cert: bool,
    /// Settings of the service's sidecar.
    pub incoming: IncomingHttp,
}

/// Treatment of requests by the service's sidecar.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IncomingHttp {
    /// Changes of requests before intentions see them.
    pub request_normalization: RequestNormalization,
}

/// Changes of requests. If any is set, dot segments are resolved too, as in Consul.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestNormalization {
    /// True if dot segments stay.
    pub insecure_disable_path_normalization: bool,
    /// True if repeated slashes become one.
    pub merge_slashes: bool,
    /// Treatment of `%2F` and `%5C`, by its name in Envoy.
    pub path_with_escaped_slashes_action: String,
    /// Treatment of headers with `_` in their name, by its name in Envoy.
    pub headers_with_underscores_action: String,
}

impl Mesh {
    /// Reads a stored entry. It was validated when it was written.
    pub fn of(entry: &ConfigEntry) -> Self {
        dormant::read(entry).unwrap_or_default()
    }

    /// Checks the entry before it is stored. Settings with which no two proxies could talk are refused.
    pub(super) fn check(&self) -> Result<(), String> {
        let (incoming, outgoing) = (&self.tls.incoming, &self.tls.outgoing);
        incoming.check().and_then(|()| outgoing.check())?;
        let newest = incoming.newest().min(outgoing.newest());
        if incoming.oldest().max(outgoing.oldest()) > newest {
            return Err(
                "TLS.Incoming and TLS.Outgoing have no version in common, so all calls would fail".into()
            );
        }
        // The certificates of the mesh have keys for ECDSA.
        let is_common = |(name, _): &(&str, &str)| {
            let has_it = |side: &TlsLimits| match &side.cipher_suites[..] {
                [] => !name.contains("CBC"),
                listed => listed.iter().any(|listed| listed == name),
            };
            name.contains("ECDSA") && has_it(incoming) && has_it(outgoing)
        };
        if newest < TlsVersion::V1_3 && !CIPHER_SUITES.iter().any(is_common) {
            return Err("TLS.Incoming and TLS.Outgoing need a cipher suite with ECDSA in common".into());
        }
        let normalization = &self.http.incoming.request_normalization;
        check_one_of(
            "PathWithEscapedSlashesAction",
            &normalization.path_with_escaped_slashes_action,
            "IMPLEMENTATION_SPECIFIC_DEFAULT, KEEP_UNCHANGED, REJECT_REQUEST, UNESCAPE_AND_REDIRECT, UNESCAPE_AND_FORWARD",
        )?;
        let action = &normalization.headers_with_underscores_action;
        check_one_of("HeadersWithUnderscoresAction", action, "ALLOW, REJECT_REQUEST, DROP_HEADER")
    }
}

impl TlsLimits {
    /// Oldest version that is accepted.
    pub fn oldest(&self) -> TlsVersion {
        if self.min_version == TlsVersion::Unset {
            TlsVersion::V1_2.min(self.newest())
        } else {
            self.min_version
        }
    }

    /// Newest version that is accepted.
    pub fn newest(&self) -> TlsVersion {
        if self.max_version == TlsVersion::Unset { TlsVersion::V1_3 } else { self.max_version }
    }

    /// These limits, with the `defaults` for those that aren't set.
    pub(super) fn or(&self, defaults: &Self) -> Self {
        let version = |own, default| if own == TlsVersion::Unset { default } else { own };
        let suites = if self.cipher_suites.is_empty() { defaults } else { self };
        Self {
            min_version: version(self.min_version, defaults.min_version),
            max_version: version(self.max_version, defaults.max_version),
            cipher_suites: suites.cipher_suites.clone(),
        }
    }

    /// Cipher suites by their names in Envoy.
    pub fn envoy_cipher_suites(&self) -> impl Iterator<Item = &'static str> {
        let in_envoy = |name: &String| CIPHER_SUITES.iter().find(|(known, _)| known == name);
        self.cipher_suites.iter().filter_map(in_envoy).map(|(_, name)| *name)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.oldest() > self.newest() {
            return Err("TLSMinVersion is above TLSMaxVersion".into());
        }
        if self.oldest() == TlsVersion::V1_3 && !self.cipher_suites.is_empty() {
            return Err(
                "CipherSuites apply only to TLS 1.2 and older; remove them, or lower TLSMinVersion".into()
            );
        }
        let known = CIPHER_SUITES.map(|(name, _)| name).join(", ");
        self.cipher_suites.iter().try_for_each(|name| check_one_of("each of CipherSuites", name, &known))
    }
}

fn check_one_of(field: &str, value: &str, known: &str) -> Result<(), String> {
    if value.is_empty() || known.split(", ").any(|known| known == value) {
        return Ok(());
    }
    Err(format!("{field} must be one of {known}, not {value:.64}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::config_entry::decode;

    #[test]
    fn settings_with_which_all_calls_would_fail_are_refused() {
        let rsa =
            json!({"TLSMaxVersion": "TLSv1_2", "CipherSuites": ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]});
        for (incoming, outgoing, problem) in [
            (
                json!({"TLSMinVersion": "TLSv1_3"}),
                json!({"TLSMaxVersion": "TLSv1_2"}),
                "no version in common",
            ),
            (json!({"TLSMinVersion": "TLSv1_3", "TLSMaxVersion": "TLSv1_2"}), json!({}), "is above"),
            (json!({"TLSMinVersion": "1.3"}), json!({}), "TLSv1_3"),
            (json!({"CipherSuites": ["RC4"]}), json!({}), "not RC4"),
            (rsa, json!({}), "ECDSA in common"),
        ] {
            let entry = json!({"Kind": "mesh", "TLS": {"Incoming": incoming, "Outgoing": outgoing}});
            let error = decode(entry.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.contains(problem), "{entry}: {error}");
        }
    }
}
