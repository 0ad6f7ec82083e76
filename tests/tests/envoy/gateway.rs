//! Gateway with TLS, in front of the services `shop` and `blog`.

use std::{fs, net::SocketAddr, path::Path, time::Instant};

use axum::{Router, extract::Request, http::StatusCode, routing::get};
use reqwest::{Certificate, blocking::Client};
use serde_json::{Value, json};
use spine_tests::{spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    load,
    mesh::{Mesh, WITHIN},
};

/// Key for HS256 that signed the tokens below.
pub(crate) const KEYS: &str =
    r#"{"keys":[{"kty":"oct","alg":"HS256","k":"YSBrZXkgdGhhdCBvbmx5IHRoZXNlIHRlc3RzIHVzZS4"}]}"#;
/// Token of the issuer `id` for the audience `shop`.
const VALID: &str =
    "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpZCIsImF1ZCI6InNob3AifQ.DvBQy2iSA6B82UnSle_syTL3v9cb8mtbjqVvP_qej0M";
const EXPIRED: &str = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpZCIsImF1ZCI6InNob3AiLCJleHAiOjF9.t0L1ZORQV0RiOj3mBhZiPsI5PvJRy_hYDSxknLiufy0";
const FOR_BLOG: &str =
    "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpZCIsImF1ZCI6ImJsb2cifQ.UjvwkqRgDGmjcglMIDSNh_m-pg8QWxgIMIIc2R1fuQs";

struct Outside<'a> {
    mesh: &'a Mesh,
    client: Client,
    address: SocketAddr,
    /// Command that starts the gateway, without routes.
    command: String,
}

#[test]
fn a_gateway_routes_limits_and_checks_callers() {
    let (mesh, _server) = Mesh::secured();
    let decide = async |request: Request| {
        let is_known = request.headers().get("authorization").is_some_and(|it| it == "Bearer ada");
        let status =
            if is_known && request.uri() == "/check/cart" { StatusCode::OK } else { StatusCode::FORBIDDEN };
        (status, [("x-auth-user", "ada")])
    };
    let identity = Application::serve(Router::new().route("/keys", get(KEYS)).fallback(decide));
    let [shop, blog] = ["shop", "blog"].map(Application::echo);
    mesh.set_protocol("shop", "http");
    mesh.set_protocol("blog", "http");
    mesh.set_intention("gateway", "*", "allow");
    let _sidecars = [("identity", &identity), ("shop", &shop), ("blog", &blog)].map(|(name, application)| {
        mesh.register(name, name, application.address.port());
        mesh.sidecar(name, "")
    });
    let address = free_address();
    let outside = Outside {
        mesh: &mesh,
        client: trusting(&mesh.file("ca.pem")),
        address,
        command: format!("gateway --listen {address} --tls-cert server.pem --tls-key server.key"),
    };
    let _gateway = mesh.envoy("gateway", &format!("gateway --listen {address}"));
    load::Caller::new(address).await_answer("404");
    outside.routes();
    outside.rate_limit();
    outside.jwt(&format!("http://{}/keys", identity.address));
    outside.authorization(identity);
    outside.jwt(&mesh.write("keys.json", KEYS));
    assert_eq!(mesh.status("gateway")["last_rejection"], "");
    outside.replace_certificate();
}

impl Outside<'_> {
    fn store(&self, options: &str) {
        self.mesh.spine(&format!("{} --store-only {options}", self.command)).unwrap();
    }

    /// Sends a request with forged identity headers. Returns what the service saw, or else the status.
    fn get(&self, host: &str, path: &str, token: &str) -> Result<Value, u16> {
        let request = self
            .client
            .get(format!("https://{}{path}", self.address))
            .header("host", host)
            .bearer_auth(token);
        let response = request
            .header("x-auth-user", "forged")
            .header("x-jwt-payload", "forged")
            .send()
            .map_err(|_| 0_u16)?;
        if response.status().is_success() {
            Ok(response.json().unwrap())
        } else {
            Err(response.status().as_u16())
        }
    }

    /// Service and path that a request reaches, or its status.
    fn target(&self, host: &str, path: &str) -> String {
        let describe = |echo: Value| ["name", "path"].map(|field| echo[field].as_str().unwrap()).concat();
        self.get(host, path, "").map_or_else(|status| status.to_string(), describe)
    }

    fn await_target(&self, host: &str, path: &str, target: &str) {
        until_true(&format!("{host}{path} to reach {target}"), WITHIN, || self.target(host, path) == target);
    }

    fn routes(&self) {
        self.store("--route /shop=shop,rewrite=/ --route /shop/news=blog --route blog.example/=blog --route /direct=shop");
        self.await_target("any", "/shop", "shop/");
        self.await_target("blog.example:8080", "/shop", "blog/shop");
        assert_eq!(self.target("any", "/shop/cart?id=1"), "shop/cart?id=1");
        assert_eq!(self.target("any", "/shop/news/1"), "blog/shop/news/1");
        assert_eq!(self.target("any", "/shopping"), "404");
        assert_eq!(self.target("any", "/direct/..%252Fa"), "400");
        assert_eq!(self.target("blog.example", "/..%252Fa"), "blog/..%252Fa", "nothing depends on the path");
        assert!(!self.get("any", "/shop", "").unwrap().to_string().contains("forged"));

        let route_to_blog = |condition: Value| {
            let destination = json!({"Service": "blog", "RequestHeaders": {"Set": {"x-note": "%HOSTNAME%"}}});
            self.mesh.configure(&json!({"Kind": "service-router", "Name": "shop", "Routes": [{"Match": {"HTTP": condition}, "Destination": destination}]}));
        };
        route_to_blog(json!({"PathPrefix": "/help", "Methods": ["GET"]}));
        assert_eq!(self.target("any", "/shop/help/1"), "blog/help/1");
        assert_eq!(self.get("any", "/shop/help", "").unwrap()["headers"]["x-note"], "%HOSTNAME%");
        route_to_blog(json!({"PathRegex": ".*[.]rss"}));
        assert_eq!(self.target("any", "/direct/a.rss"), "blog/direct/a.rss");
        assert_eq!(self.target("any", "/other/a.rss"), "404");
    }

    fn rate_limit(&self) {
        let started = Instant::now();
        self.store("--route /limited=shop,rate=1,burst=5 --route /free=shop,rate=1000");
        self.await_target("any", "/free", "shop/free");
        let served = (0..1_000).take_while(|_| self.target("any", "/limited") != "429").count() as u64;
        println!("gateway: 429 after {served} requests, with a burst of 5");
        assert!((5..=6 + started.elapsed().as_secs()).contains(&served));
        assert_eq!(self.target("any", "/free"), "shop/free");
        self.await_target("any", "/limited", "shop/limited");
    }

    fn jwt(&self, keys: &str) {
        self.store(&format!(
            "--route /cart=shop --route /=shop,public --no-auth --jwt-issuer id --jwt-audience shop --jwks {keys}"
        ));
        self.await_target("any", "/cart", "401");
        let echo = self.get("any", "/cart/1", VALID).unwrap();
        assert_eq!(echo["headers"]["x-jwt-payload"].as_str(), VALID.split('.').nth(1));
        let unsigned = format!("{}AAAA", &VALID[..VALID.len() - 4]);
        assert_eq!(
            [EXPIRED, &unsigned, FOR_BLOG].map(|token| self.get("any", "/cart", token)),
            [Err(401), Err(401), Err(403)]
        );
        assert_eq!(
            ["/news", "//cart", "/%63art", "/a%2F..%2Fcart"].map(|path| self.target("any", path)),
            ["shop/news", "401", "401", "400"]
        );
    }

    fn replace_certificate(mut self) {
        self.mesh.spine("tls init --dir new").unwrap();
        self.client = trusting(&self.mesh.file("new/ca.pem"));
        assert_eq!(self.get("any", "/news", ""), Err(0));
        for name in ["server.key", "server.pem"] {
            fs::rename(self.mesh.file("new").join(name), self.mesh.file(name)).unwrap();
        }
        self.await_target("any", "/news", "shop/news");
    }

    fn authorization(&self, identity: Application) {
        self.store("--route /cart=shop --route /=shop,public --no-auth --authz identity/check");
        self.await_target("any", "/cart", "403");
        assert_eq!(self.get("any", "/cart", "ada").unwrap()["headers"]["x-auth-user"], "ada");
        drop(identity);
        assert_eq!(self.get("any", "/cart", "ada"), Err(503));
        assert_eq!(self.target("any", "/news"), "shop/news");
    }
}

/// Client that trusts one CA, and opens a connection for each request.
fn trusting(ca: &Path) -> Client {
    let ca = Certificate::from_pem(&fs::read(ca).unwrap()).unwrap();
    load::client().tls_certs_only([ca]).pool_max_idle_per_host(0).build().unwrap()
}
