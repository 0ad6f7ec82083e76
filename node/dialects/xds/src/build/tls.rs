//! TLS: mutual between proxies, and with the outside at gateways.

use std::sync::Arc;

use spine_core::mesh::spiffe_id;
use spine_model::config_entry::mesh::{MeshTls, TlsLimits, TlsVersion};
use spine_registry::mesh::ca::{Leaf, LeafTerm};

use super::common::{escaped, exact, file, inline, same_stream};
use crate::{
    envoy::{
        CertificateValidationContext, CombinedCertificateValidationContext, CommonTlsContext, DataSource,
        DownstreamTlsContext, Packed, SanType, SdsSecretConfig, Secret, SubjectAltNameMatcher,
        TlsCertificate, TlsParameters, TlsProtocol, TransportSocket, UpstreamTlsContext,
    },
    resource::{Resource, Version},
};

/// Secret with the proxy's own certificate and key.
const LEAF: &str = "leaf";
/// Secret with the certificate that a gateway shows to its callers, if it has no files for that.
pub(crate) const GATEWAY_LEAF: &str = "gateway-leaf";
/// Secret with the roots that the proxy trusts.
const ROOTS: &str = "roots";
/// Domain of the server names (SNI) by which a caller chooses a named port.
pub(super) const PORT_DOMAIN: &str = "port.spine";
/// Domain of the server names by which a caller of the default port names itself.
const CALLER_DOMAIN: &str = "caller.spine";
/// Greatest length of a server name in TLS.
const SERVER_NAME_BYTES: usize = 255;

/// Part that the identities of all services have in common.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct TrustDomain {
    pub name: Arc<str>,
    pub datacenter: Arc<str>,
}

impl TrustDomain {
    /// URI in the certificates of a service.
    pub(super) fn id_of(&self, service: &str) -> String {
        spiffe_id(&self.name, &self.datacenter, service)
    }
}

/// Secrets of a proxy in the mesh. `ordinary` is the term of the leaves that servers with a leader sign.
pub(crate) fn secrets(leaf: &Leaf, ordinary: LeafTerm, roots_pem: &str) -> [Resource; 2] {
    let roots = Secret {
        name: ROOTS.into(),
        validation_context: Some(CertificateValidationContext {
            trusted_ca: Some(inline(roots_pem)),
            ..Default::default()
        }),
        tls_certificate: None,
    };
    [signed(LEAF, leaf, ordinary, &[]), Resource::new(ROOTS, &roots)]
}

/// Secret with a certificate of the mesh's CA, which has these DNS names.
pub(crate) fn signed(name: &str, leaf: &Leaf, ordinary: LeafTerm, hosts: &[String]) -> Resource {
    // Each server signs a certificate of its own. Those of one term are as good as each other.
    let version =
        |term: LeafTerm| Version::of(format!("{} {}{}", leaf.uri, term.version, hosts.join(" ")).as_bytes());
    Resource {
        version: version(leaf.term),
        // With a short-lived leaf in the place of its own, a proxy would fail sooner once no server is left.
        better_version: (ordinary != leaf.term).then(|| version(ordinary)),
        ..certificate(name, inline(&leaf.chain_pem), inline(&leaf.key_pem))
    }
}

pub(super) fn certificate(name: &str, chain: DataSource, key: DataSource) -> Resource {
    let secret = Secret {
        name: name.into(),
        tls_certificate: Some(TlsCertificate { certificate_chain: Some(chain), private_key: Some(key) }),
        validation_context: None,
    };
    Resource::new(name, &secret)
}

/// Server name for a named port. Empty for the default one.
pub(super) fn port_server_name(port: &str) -> String {
    if port.is_empty() {
        String::new()
    } else {
        format!("{}.{PORT_DOMAIN}", escaped(port).to_ascii_lowercase())
    }
}

/// Server name with which a service connects to a port for TCP. It only chooses a filter chain, and proves
/// nothing. `None` if it would be too long.
pub(super) fn caller_server_name(caller: &str, port: &str) -> Option<String> {
    let name = any_caller(port).replacen('*', &escaped(caller).to_ascii_lowercase(), 1);
    (name.len() <= SERVER_NAME_BYTES).then_some(name)
}

/// Pattern for the server names of all callers of a port.
pub(super) fn any_caller(port: &str) -> String {
    if port.is_empty() { format!("*.{CALLER_DOMAIN}") } else { format!("*.{}", port_server_name(port)) }
}

/// TLS with a proxy that must have one of these identities.
pub(super) fn to_mesh(ids: impl IntoIterator<Item = String>, port: &str, mesh: &MeshTls) -> TransportSocket {
    let names = ids.into_iter().map(|id| subject_name(SanType::Uri, id));
    // As a client, Envoy doesn't offer TLS 1.3 by default, which the other side may require.
    let tls_params = (*mesh != MeshTls::default()).then(|| parameters(&mesh.outgoing));
    socket(&UpstreamTlsContext {
        common_tls_context: Some(CommonTlsContext { tls_params, ..mutual(names.collect()) }),
        sni: port_server_name(port),
    })
}

/// TLS with a caller that has one of these identities, or with any caller of the mesh if there are none.
pub(super) fn from_mesh(ids: Vec<String>, limits: &TlsLimits) -> TransportSocket {
    let names = ids.into_iter().map(|id| subject_name(SanType::Uri, id));
    socket(&DownstreamTlsContext {
        common_tls_context: Some(CommonTlsContext {
            tls_params: unless_default(limits),
            ..mutual(names.collect())
        }),
        require_client_certificate: Some(true),
    })
}

/// TLS with the callers of a gateway, with the certificate in a secret.
pub(super) fn from_outside(secret_name: &str, protocols: &[&str], limits: &TlsLimits) -> TransportSocket {
    let context = CommonTlsContext {
        tls_params: unless_default(limits),
        tls_certificate_sds_secret_configs: vec![secret(secret_name)],
        alpn_protocols: protocols.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    socket(&DownstreamTlsContext { common_tls_context: Some(context), require_client_certificate: None })
}

/// TLS with a host outside of the mesh.
pub(super) fn to_outside(host: &str, ca_file: &str) -> TransportSocket {
    let (kind, sni) = if host.parse::<std::net::IpAddr>().is_ok() {
        (SanType::IpAddress, "")
    } else {
        (SanType::Dns, host)
    };
    let validation = CertificateValidationContext {
        trusted_ca: Some(file(ca_file)),
        match_typed_subject_alt_names: vec![subject_name(kind, host.into())],
    };
    let context = CommonTlsContext { validation_context: Some(validation), ..Default::default() };
    socket(&UpstreamTlsContext { common_tls_context: Some(context), sni: sni.into() })
}

fn unless_default(limits: &TlsLimits) -> Option<TlsParameters> {
    (*limits != TlsLimits::default()).then(|| parameters(limits))
}

fn parameters(limits: &TlsLimits) -> TlsParameters {
    let protocol = |version| match version {
        TlsVersion::Unset => TlsProtocol::TlsAuto,
        TlsVersion::V1_0 => TlsProtocol::TlSv10,
        TlsVersion::V1_1 => TlsProtocol::TlSv11,
        TlsVersion::V1_2 => TlsProtocol::TlSv12,
        TlsVersion::V1_3 => TlsProtocol::TlSv13,
    };
    TlsParameters {
        tls_minimum_protocol_version: protocol(limits.oldest()).into(),
        tls_maximum_protocol_version: protocol(limits.newest()).into(),
        cipher_suites: limits.envoy_cipher_suites().map(String::from).collect(),
    }
}

fn mutual(names: Vec<SubjectAltNameMatcher>) -> CommonTlsContext {
    CommonTlsContext {
        tls_certificate_sds_secret_configs: vec![secret(LEAF)],
        combined_validation_context: Some(CombinedCertificateValidationContext {
            default_validation_context: Some(CertificateValidationContext {
                trusted_ca: None,
                match_typed_subject_alt_names: names,
            }),
            validation_context_sds_secret_config: Some(secret(ROOTS)),
        }),
        ..Default::default()
    }
}

fn subject_name(kind: SanType, name: String) -> SubjectAltNameMatcher {
    SubjectAltNameMatcher { san_type: kind.into(), matcher: Some(exact(name)) }
}

fn secret(name: &str) -> SdsSecretConfig {
    SdsSecretConfig { name: name.into(), sds_config: Some(same_stream()) }
}

fn socket(context: &impl Packed) -> TransportSocket {
    TransportSocket { name: "tls".into(), typed_config: Some(context.pack()) }
}
