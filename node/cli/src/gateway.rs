//! `spine gateway`: stores routes as an `ingress-gateway` config entry, and runs Envoy as that gateway.

use std::{
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU32,
    path::{self, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use serde_json::{Value, json};
use spine_client::Client;
use spine_core::ServiceName;
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_xds::Identity;

use super::{Connection, Streams, connect::envoy::EnvoyOptions, exit::Failure};

const KIND: &str = "ingress-gateway";

/// Arguments of `spine gateway`.
#[derive(Args, Debug)]
pub struct Gateway {
    /// Port for callers. Without an address, it is open on all of them
    #[arg(long, value_name = "[IP:]PORT", value_parser = listen)]
    listen: SocketAddr,
    /// Name of the gateway's config entry, and its name in intentions
    #[arg(long, default_value = "gateway", value_parser = ServiceName::parse)]
    name: ServiceName,
    /// Route; may be repeated. Options: rate=N (requests a second), burst=N, rewrite=/PATH, public (no check
    /// of the caller). The routes replace all that is stored for the gateway [default: the stored ones]
    #[arg(long = "route", value_name = "[HOST]/PATH=SERVICE[,OPTION]…", value_parser = route)]
    routes: Vec<RouteOption>,
    /// File with the certificate chain for callers
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "routes"])]
    tls_cert: Option<PathBuf>,
    /// File with the private key of that certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Require a JWT of this issuer
    #[arg(long, value_name = "ISSUER", requires_all = ["jwks", "routes"])]
    jwt_issuer: Option<String>,
    /// Public keys of the issuer, as a JWKS document
    #[arg(long, value_name = "FILE|URL", requires = "jwt_issuer")]
    jwks: Option<String>,
    /// Accepted audience of a JWT; may be repeated [default: any]
    #[arg(long, value_name = "AUDIENCE", requires = "jwt_issuer")]
    jwt_audience: Vec<String>,
    /// Ask this service about each request, which goes on if the answer is 200
    #[arg(long, value_name = "SERVICE[/PATH]", requires = "routes")]
    authz: Option<String>,
    /// Store the routes for the gateways that run, and start none
    #[arg(long, requires = "routes", conflicts_with = "bootstrap")]
    store_only: bool,
    #[command(flatten)]
    envoy: EnvoyOptions,
    #[command(flatten)]
    connection: Connection,
}

/// Value of `--route`.
#[derive(Clone, Debug)]
struct RouteOption {
    /// Element of `Services` in the config entry, without checks of the caller.
    fields: Value,
    is_public: bool,
}

impl Gateway {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if !self.store_only {
            self.envoy.validate()?;
        }
        let client = self.connection.client(streams).await?;
        if !self.routes.is_empty() || !self.is_stored(&client).await? {
            for entry in self.jwt_provider()?.into_iter().chain([self.entry()?]) {
                client.mesh.put_config(entry.to_string()).await?;
            }
            writeln!(streams.err, "note: stored {KIND} {}; routes: {}", self.name, self.routes.len())?;
        }
        if self.store_only {
            return Ok(());
        }
        let name = self.name;
        let address = self.listen.ip();
        self.envoy.run(Identity::Gateway { name, address }, address, &self.connection, &client, streams).await
    }

    /// True if the gateway has a config entry. That must have a listener on the port.
    async fn is_stored(&self, client: &Client) -> Result<bool, Failure> {
        let name = self.name.as_str();
        let port = self.listen.port();
        let Some(stored) = client.mesh.get_config(KIND, name).await? else {
            return Ok(false);
        };
        let entry: Value = serde_json::from_str(&stored.json).unwrap_or_default();
        if entry["Listeners"].as_array().into_iter().flatten().any(|listener| listener["Port"] == port) {
            return Ok(true);
        }
        Err(Failure::Usage(format!(
            "the stored {KIND} {name} has no listener on port {port}; name one of its ports, or replace it with --route"
        )))
    }

    fn entry(&self) -> Result<Value, Failure> {
        let routes = self.routes.iter().cloned().map(|RouteOption { mut fields, is_public }| {
            if !is_public && self.jwt_issuer.is_some() {
                fields["JWT"] = json!({"Providers": [{"Name": self.name.as_str()}]});
            }
            if !is_public && let Some(authorizer) = &self.authz {
                let (service, path) = split_path(authorizer);
                fields["ExtAuthz"] = json!({"Service": service, "PathPrefix": path});
            }
            fields
        });
        let mut listener =
            json!({"Port": self.listen.port(), "Protocol": "http", "Services": routes.collect::<Value>()});
        for (field, file) in [("CertFile", &self.tls_cert), ("KeyFile", &self.tls_key)] {
            let Some(file) = file else { continue };
            if !self.store_only && !file.is_file() {
                return Err(Failure::Usage(format!("there is no file {}", file.display())));
            }
            listener["TLS"][field] = path::absolute(file)?.to_string_lossy().into();
        }
        Ok(json!({"Kind": KIND, "Name": self.name.as_str(), "Listeners": [listener]}))
    }

    /// Entry for the issuer of JWTs. It has the gateway's name.
    fn jwt_provider(&self) -> Result<Option<Value>, Failure> {
        let Some(keys) = &self.jwks else {
            return Ok(None);
        };
        let keys = if keys.contains("://") {
            json!({"Remote": {"URI": keys}})
        } else {
            let document = spine_file::read(keys, DOCUMENT_BYTES_MAX)
                .map_err(|error| Failure::Usage(format!("--jwks: can't read {keys}: {error}")))?;
            json!({"Local": {"JWKS": BASE64_STANDARD.encode(document)}})
        };
        Ok(Some(json!({
            "Kind": "jwt-provider",
            "Name": self.name.as_str(),
            "Issuer": self.jwt_issuer,
            "Audiences": self.jwt_audience,
            "JSONWebKeySet": keys,
        })))
    }
}

fn listen(text: &str) -> Result<SocketAddr, &'static str> {
    let on_all = text.parse::<u16>().map(|port| (Ipv4Addr::UNSPECIFIED, port).into());
    on_all.or_else(|_| text.parse()).map_err(|_| "write a port or an address, such as 8080 or 10.0.0.1:8080")
}

fn route(text: &str) -> Result<RouteOption, String> {
    let (from, to) = text
        .split_once('=')
        .ok_or("write a path and a service, such as /api=api or shop.example.com/=shop")?;
    let (host, path) = split_path(from);
    let mut words = to.split(',');
    let service = words.next().unwrap_or_default();
    let mut fields =
        json!({"Name": service, "Hosts": [if host.is_empty() { "*" } else { host }], "PathPrefix": path});
    if let Some((service, port)) = service.split_once(':') {
        fields["Name"] = service.into();
        fields["PortName"] = port.into();
    }
    let mut is_public = false;
    for option in words {
        let count = |text: &str| {
            text.parse().map(NonZeroU32::get).map_err(|_| format!("{option}: write a whole number above 0"))
        };
        match option.split_once('=') {
            Some(("rate", rate)) => fields["RateLimit"]["RequestsPerSecond"] = count(rate)?.into(),
            Some(("burst", burst)) => fields["RateLimit"]["RequestsMaxBurst"] = count(burst)?.into(),
            Some(("rewrite", path)) => fields["PrefixRewrite"] = path.into(),
            None if option == "public" => is_public = true,
            _ => {
                return Err(format!("{option:?} is not one of rate=N, burst=N, rewrite=/PATH and public"));
            }
        }
    }
    Ok(RouteOption { fields, is_public })
}

/// Splits `NAME/PATH` before the slash.
fn split_path(text: &str) -> (&str, &str) {
    text.split_at(text.find('/').unwrap_or(text.len()))
}
