//! Certificates of the mesh, as a TLS library verifies them.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use futures::FutureExt;
use http::Request;
use http_body_util::BodyExt;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};
use serde_json::Value;
use spine_consul::router;
use spine_core::{Command, Dialect, MeshCa, Ttl, limits::LEAF_TTL_DEFAULT, mesh::CaUpdate};
use spine_fixtures::consul::{seal_keys, settings};
use spine_registry::{
    Context, Read, Registry, View, limits,
    local::Local,
    mesh::ca::{self, Leaf, Leaves},
};
use tower::ServiceExt;

/// Registry with a root that is sealed as release 0.3.0 did.
struct Mesh {
    local: Arc<Local>,
    leaves: Leaves,
}

fn cx() -> Context {
    Context::new(Dialect::Internal)
}

impl Mesh {
    async fn start() -> Self {
        let local = Arc::new(Local::new(settings().node).with_seal_keys(seal_keys()));
        local.advance(Ttl(1_800_000_000_000));
        let keys = local.seal_keys();
        let seal = |id: &str, plain: &[u8]| {
            Some(keys.seal(keys.newest().unwrap(), spine_registry::seal::Sealed::CaKey(id), plain))
        };
        let root = ca::first_root("0123456789", local.newest_view(&cx()).wall(), seal).unwrap();
        local.propose(&cx(), Command::CaRootSet(root)).await.unwrap().result.unwrap();
        Self { local, leaves: Leaves::default() }
    }

    fn view(&self) -> View {
        self.local.newest_view(&cx())
    }

    fn leaf(&self, service: &str) -> Arc<Leaf> {
        self.leaves.get(&*self.local, &self.view(), service).unwrap()
    }

    fn roots(&self) -> String {
        self.view().ask(&MeshCa).unwrap().value.trusted_pem()
    }

    /// True if a proxy with these roots accepts a leaf now.
    fn accepts(&self, roots: &str, leaf: &Leaf) -> bool {
        let parse = |pem: &str| {
            CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect::<Vec<_>>()
        };
        let (mut trusted, chain) = (RootCertStore::empty(), parse(&leaf.chain_pem));
        trusted.add_parsable_certificates(parse(roots));
        let verifier =
            WebPkiClientVerifier::builder_with_provider(trusted.into(), spine_net::crypto_provider().into());
        let now = UnixTime::since_unix_epoch(Duration::from_millis(self.view().wall().0));
        verifier.build().unwrap().verify_client_cert(&chain[0], &chain[1..], now).is_ok()
    }
}

#[tokio::test]
async fn proxies_accept_each_other_whichever_rotations_they_know() {
    let mesh = Mesh::start().await;
    let mut proxies = vec![(mesh.roots(), mesh.leaf("web"))];
    for _ in 0..2 {
        ca::rotate(&*mesh.local, &cx()).await.unwrap();
        proxies.push((mesh.roots(), mesh.leaf("web")));
    }
    for (roots, _) in &proxies {
        assert!(proxies.iter().all(|(_, leaf)| mesh.accepts(roots, leaf)));
    }
    ca::update(&*mesh.local, &cx(), CaUpdate::RetireOldRoots).await.unwrap();
    let accepted = proxies.iter().map(|(_, leaf)| mesh.accepts(&mesh.roots(), leaf));
    assert_eq!(accepted.collect::<Vec<_>>(), [false, false, true]);
}

#[tokio::test]
async fn a_leaf_is_renewed_at_two_thirds_of_its_life() {
    let mesh = Mesh::start().await;
    mesh.local.advance(Ttl(mesh.leaf("web").term.renew_at.0 - mesh.view().wall().0));
    let (leaf, third) = (mesh.leaf("web"), LEAF_TTL_DEFAULT.0 / 3);
    mesh.local.advance(Ttl(2 * third - 1));
    assert_eq!(mesh.leaf("WEB").serial, leaf.serial);
    let elsewhere = Leaves::default().get(&*mesh.local, &mesh.view(), "web").unwrap();
    assert_eq!(elsewhere.term, leaf.term);

    mesh.local.advance(Ttl(1));
    let renewed = mesh.leaf("web");
    assert!(renewed.term.version != leaf.term.version && renewed.key_pem != leaf.key_pem);
    assert!(mesh.accepts(&mesh.roots(), &leaf));
    mesh.local.advance(Ttl(third + 1_000));
    assert!(!mesh.accepts(&mesh.roots(), &leaf) && mesh.accepts(&mesh.roots(), &renewed));
}

#[tokio::test]
async fn a_server_that_is_cut_off_signs_for_an_hour_and_renews_in_time() {
    let mesh = Mesh::start().await;
    let lifetime = |leaf: &Leaf| Ttl(leaf.not_after.0 - mesh.view().wall().0 / 1_000 * 1_000);
    mesh.local.advance(Ttl(mesh.leaf("web").term.renew_at.0 - mesh.view().wall().0));
    mesh.local.set_leaderless(true);
    mesh.local.set_silence(limits::LEAF_SILENCE_MAX.saturating_sub(Duration::from_millis(1)));
    let ordinary = mesh.leaf("web");
    assert_eq!(lifetime(&ordinary), LEAF_TTL_DEFAULT);

    mesh.local.set_silence(limits::LEAF_SILENCE_MAX);
    let mut before = ordinary;
    // These are more than an ordinary term has.
    for _ in 0..80 {
        let leaf = mesh.leaf("web");
        assert_eq!(lifetime(&leaf), limits::CUT_OFF_LEAF_TTL_MAX);
        assert!(leaf.term.since > before.term.since && leaf.term.version != before.term.version);
        mesh.local.advance(Ttl(leaf.term.renew_at.0 - mesh.view().wall().0));
        assert!(leaf.not_after.0 - mesh.view().wall().0 > 19 * 60_000 && mesh.accepts(&mesh.roots(), &leaf));
        before = leaf;
    }
    mesh.local.set_leaderless(false);
    assert_eq!(lifetime(&mesh.leaf("web")), LEAF_TTL_DEFAULT);

    ca::update(&*mesh.local, &cx(), CaUpdate::SetLeafTtl(Ttl::seconds(30))).await.unwrap();
    mesh.local.set_leaderless(true);
    assert_eq!(lifetime(&mesh.leaf("web")), Ttl::seconds(30));
}

#[tokio::test]
async fn a_name_cannot_pose_as_another_identity() {
    let leaf = Mesh::start().await.leaf("X/../db");
    assert_eq!(leaf.uri, "spiffe://0123456789.consul/ns/default/dc/dc1/svc/x%2F..%2Fdb");
    assert!(!format!("{leaf:?}").contains("KEY"));
}

#[tokio::test]
async fn no_identity_ends_with_a_relative_segment() {
    let mesh = Mesh::start().await;
    for service in [".", ".."] {
        let refusal = mesh.leaves.get(&*mesh.local, &mesh.view(), service).unwrap_err();
        assert!(refusal.to_string().contains("give the service another name"), "{refusal}");
    }
    assert!(mesh.leaf("a..b").uri.ends_with("/svc/a..b"));
}

#[tokio::test]
async fn the_number_of_kept_leaves_is_bounded() {
    let mesh = Mesh::start().await;
    let leaves = (0..=limits::LEAVES_KEPT_MAX).map(|number| Arc::downgrade(&mesh.leaf(&number.to_string())));
    let mut leaves: Vec<_> = leaves.collect();
    leaves.retain(|leaf| leaf.strong_count() > 0);
    assert_eq!(leaves.len(), limits::LEAVES_KEPT_MAX);
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_waits_for_the_next_leaf() {
    let mesh = Mesh::start().await;
    let router = router(mesh.local.clone(), settings());
    let after = async |index: Value| {
        let request = Request::get(format!("/v1/agent/connect/ca/leaf/web?index={index}"));
        let response = router.clone().oneshot(request.body(Body::empty()).unwrap());
        let body = response.await.unwrap().into_body().collect().await.unwrap();
        serde_json::from_slice::<Value>(&body.to_bytes()).unwrap()
    };
    let first = after(0.into()).await;
    let mut waiting = Box::pin(after(first["ModifyIndex"].clone()));
    assert_eq!((&mut waiting).now_or_never(), None);
    ca::update(&*mesh.local, &cx(), CaUpdate::SetLeafTtl(Ttl::seconds(30))).await.unwrap();
    let second = waiting.now_or_never().unwrap();
    assert_ne!(second["CertPEM"], first["CertPEM"]);

    let mut waiting = Box::pin(after(second["ModifyIndex"].clone()));
    assert_eq!((&mut waiting).now_or_never(), None);
    mesh.local.advance(Ttl::seconds(20));
    let third = tokio::time::timeout(Duration::from_secs(21), waiting).await.unwrap();
    assert_ne!(third["CertPEM"], second["CertPEM"]);
    assert!(third["ModifyIndex"].as_u64() > second["ModifyIndex"].as_u64());
}
