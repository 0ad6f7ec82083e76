//! Certificates and tokens of the production column. On both sides, a request without a token may do nothing.

use std::{net::SocketAddr, path::Path, process::Command};

use serde_json::{Value, json};
use tokio_rustls::TlsConnector;

use crate::{
    BenchResult,
    http::Connection,
    paired::ensure,
    secure::{Keys, ROOT_TOKEN},
};

/// Secret of the clients' token.
const CLIENT_TOKEN: &str = "c11e2700-0000-4000-8000-000000000001";
const CLIENT_RULES: &str = r#"
    key_prefix "" { policy = "write" }
    node_prefix "" { policy = "write" }
    service_prefix "" { policy = "write" }
"#;

/// Credentials of one cluster.
pub(crate) struct Credentials {
    keys: Keys,
    tls: TlsConnector,
}

impl Credentials {
    pub(crate) fn new(directory: &Path) -> BenchResult<Self> {
        let keys = Keys::create(directory)?;
        Ok(Self { tls: keys.connector("http/1.1")?, keys })
    }

    pub(crate) fn configure_spine(&self, command: &mut Command, https: SocketAddr) {
        command.args(["--https-addr", &https.to_string()]).args(self.keys.server_options());
    }

    /// Changes Consul's settings, so that its port for HTTP speaks TLS.
    pub(crate) fn configure_consul(&self, settings: &mut Value) {
        settings["ports"]["https"] = std::mem::replace(&mut settings["ports"]["http"], json!(-1));
        for (setting, file) in
            [("ca_file", "ca.pem"), ("cert_file", "server.pem"), ("key_file", "server.key")]
        {
            settings[setting] = json!(self.keys.path(file));
        }
        settings["verify_outgoing"] = json!(true);
        settings["verify_incoming_rpc"] = json!(true);
        settings["connect"] = json!({"enabled": true});
        let tokens = json!({"master": ROOT_TOKEN, "agent": ROOT_TOKEN});
        settings["acl"] = json!({"enabled": true, "default_policy": "deny", "tokens": tokens});
    }

    /// Opens a connection with the clients' token.
    pub(crate) async fn connection(&self, server: SocketAddr) -> BenchResult<Connection> {
        Ok(Connection::open_secure(server, &self.tls, CLIENT_TOKEN).await?)
    }

    /// Opens a connection with the management token.
    pub(crate) async fn management(&self, server: SocketAddr) -> BenchResult<Connection> {
        Ok(Connection::open_secure(server, &self.tls, ROOT_TOKEN).await?)
    }

    /// Creates the clients' token, and makes sure that a read needs one.
    pub(crate) async fn create_token(&self, server: SocketAddr) -> BenchResult {
        let mut management = self.management(server).await?;
        let policy = json!({"Name": "client", "Rules": CLIENT_RULES});
        management.text("PUT", "/v1/acl/policy", &policy.to_string()).await?;
        let token = json!({"SecretID": CLIENT_TOKEN, "Policies": [{"Name": "client"}]});
        management.text("PUT", "/v1/acl/token", &token.to_string()).await?;
        let mut anonymous = Connection::open_secure(server, &self.tls, "").await?;
        let status = anonymous.call("GET", "/v1/kv/ready", "").await?.status;
        ensure(status == 403, || format!("a read without a token got the status {status}"))
    }
}
