//! `/v1/connect/ca/roots`: root certificates of the service mesh CA. The test server of Consul's Go client
//! reads them first.

use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use spine_core::{CaRootView, MeshCa, mesh::CaView};

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    moment::rfc3339,
    reply::Reply,
};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RootsWire<'a> {
    #[serde(rename = "ActiveRootID")]
    active_root_id: &'a str,
    trust_domain: &'a str,
    roots: Vec<RootWire<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RootWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'static str,
    serial_number: u64,
    #[serde(rename = "SigningKeyID")]
    signing_key_id: &'a str,
    external_trust_domain: &'a str,
    not_before: String,
    not_after: String,
    root_cert: &'a str,
    intermediate_certs: Vec<&'a str>,
    active: bool,
    private_key_type: &'a str,
    private_key_bits: u32,
    create_index: u64,
    modify_index: u64,
}

impl<'a> RootWire<'a> {
    fn of(view: &'a CaRootView, ca: &'a CaView) -> Self {
        let root = &view.root;
        Self {
            id: &root.id,
            name: "Spine CA Root Cert",
            // Consul's field has 64 bits. A longer serial number is only in the certificate.
            serial_number: root.serial.parse().unwrap_or(0),
            signing_key_id: &root.key_id,
            external_trust_domain: root.trust_domain.split('.').next().unwrap_or_default(),
            not_before: rfc3339(root.not_before),
            not_after: rfc3339(root.not_after),
            root_cert: &root.certificate_pem,
            intermediate_certs: ca.intermediates().filter(|_| view.active).collect(),
            active: view.active,
            private_key_type: &root.key_type,
            private_key_bits: root.key_bits,
            create_index: view.index.0,
            modify_index: view.index.0,
        }
    }
}

/// Lists the root certificates as JSON; with `?pem`, returns only the certificates.
pub(crate) async fn roots(call: Call) -> HandlerResult {
    let found = call.query(&MeshCa).await?;
    let Some(active) = found.value.active() else {
        return Err(Failure::ConnectDisabled);
    };
    let reply = if call.params.switch("pem")? == Some(true) {
        Reply::bytes(
            StatusCode::OK,
            "application/pem-certificate-chain",
            Bytes::from(found.value.trusted_pem()),
        )
    } else {
        call.json(&RootsWire {
            active_root_id: &active.root.id,
            trust_domain: &active.root.trust_domain,
            roots: found.value.roots.iter().map(|root| RootWire::of(root, &found.value)).collect(),
        })
    };
    Ok(reply.with_all(found.headers))
}
