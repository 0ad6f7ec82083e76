//! `spine gateway`: stores routes as an `ingress-gateway` config entry, and runs Envoy as that gateway.

mod losses;

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU32,
    path::{self, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use serde_json::{Value, json};
use spine_client::{Client, Error, proto::ConfigEntry};
use spine_core::ServiceName;
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_model::says_nothing;
use spine_xds::Identity;

use self::losses::Consent;
use super::{
    Connection, Streams,
    config::content,
    connect::{
        envoy::{EnvoyOptions, Proxy},
        status,
    },
    exit::Failure,
    split::entries::has_sidecars,
};

const KIND: &str = "ingress-gateway";
/// Value of `--jwt-audience` that turns the check off.
const ANY_AUDIENCE: &str = "any";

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
    /// Require a JWT of this issuer. Needs --jwt-audience
    #[arg(long, value_name = "ISSUER", requires_all = ["jwks", "routes"])]
    jwt_issuer: Option<String>,
    /// Public keys of the issuer, as a JWKS document
    #[arg(long, value_name = "FILE|URL", requires = "jwt_issuer")]
    jwks: Option<String>,
    /// Accepted audience of a JWT; may be repeated. `any` also accepts JWTs that were issued for other applications
    #[arg(long, value_name = "AUDIENCE", requires = "jwt_issuer")]
    jwt_audience: Vec<String>,
    /// Ask this service about each request, which goes on if the answer is 200
    #[arg(long, value_name = "SERVICE[/PATH]", requires = "routes")]
    authz: Option<String>,
    /// Let the preflight requests of browsers (CORS) reach the services without a JWT or an authorization
    #[arg(long, requires = "routes")]
    pass_preflights: bool,
    /// Number of load balancers in front of the gateway, whose X-Forwarded-For and X-Forwarded-Proto are believed
    #[arg(long, value_name = "N", requires = "routes")]
    trusted_hops: Option<u32>,
    #[command(flatten)]
    consent: Consent,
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
        if !self.store_only {
            self.envoy.prepare(&client, streams).await;
        }
        let stored = client.mesh.get_config(KIND, self.name.as_str()).await?;
        match stored {
            Some(stored) if self.routes.is_empty() => self.check_port(&content(&stored))?,
            stored => self.store(&client, stored, streams).await?,
        }
        if self.store_only {
            return Ok(());
        }
        let address = self.listen.ip();
        let proxy =
            Proxy { identity: Identity::Gateway { name: self.name, address }, address, registration: None };
        self.envoy.run(proxy, &self.connection, &client, streams).await
    }

    /// Replaces the stored entry, unless that removes a protection or a port unasked.
    async fn store(
        &self,
        client: &Client,
        stored: Option<ConfigEntry>,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let (name, mut entry, mut provider) = (self.name.as_str(), self.entry()?, self.jwt_provider()?);
        let stored_provider = match &provider {
            Some(_) => client.mesh.get_config("jwt-provider", name).await?,
            None => None,
        };
        let [old, old_provider] = [&stored, &stored_provider].map(|it| it.as_ref().map_or_default(content));
        if let Some(provider) = &mut provider {
            provider["Audiences"] = self.audiences(&old_provider)?.into();
        }
        losses::keep_tls_limits(&old, &mut entry);
        for warning in self.consent.check(&old, &entry).map_err(Failure::GuardFailed)? {
            writeln!(streams.err, "warning: {warning}")?;
        }
        let provider_index = match provider {
            Some(provider) => Some(client.mesh.put_config(provider.to_string()).await?),
            None => None,
        };
        let expected = stored.map_or(0, |stored| stored.modify_index);
        let refusal = match client.mesh.put_config_if(entry.to_string(), expected).await {
            Ok(Some(_)) => None,
            // Several gateways may start at once, with the same command.
            Ok(None) => {
                client.mesh.get_config(KIND, name).await?.is_none_or(|now| content(&now) != entry).then(
                    || Failure::GuardFailed(format!("somebody else has just changed the {KIND}; try again")),
                )
            }
            Err(error @ Error::Refused(_)) => Some(error.into()),
            Err(error) => return Err(error.into()),
        };
        if let Some(failure) = refusal {
            // The stored routes use the former provider, unless somebody else has replaced that too.
            if let Some((former, index)) = stored_provider.zip(provider_index) {
                client.mesh.put_config_if(former.json, index).await?;
            }
            return Err(failure);
        }
        writeln!(streams.err, "note: stored {KIND} {name}; routes: {}", self.routes.len())?;
        if self.store_only { self.report_effect(client, streams).await } else { Ok(()) }
    }

    /// Says what the running gateways make of the stored entry. Fails if one of them has rejected it.
    async fn report_effect(&self, client: &Client, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let name = self.name.as_str();
        let services: BTreeSet<_> =
            self.routes.iter().filter_map(|route| route.fields["Name"].as_str()).collect();
        for service in services {
            if has_sidecars(client, service).await == Some(false) {
                writeln!(
                    streams.err,
                    "warning: no instance of {service} has a sidecar, so its routes answer 503"
                )?;
            }
        }
        let index = client.mesh.get_config(KIND, name).await?.map_or(0, |stored| stored.modify_index);
        let (problems, is_rejected) =
            status::problems_of_gateway(&self.connection, client, name, index).await;
        for problem in problems {
            writeln!(streams.err, "warning: {problem}")?;
        }
        if is_rejected {
            return Err(Failure::Other(
                "a gateway has rejected the stored entry; correct it, and store it again".into(),
            ));
        }
        Ok(())
    }

    /// Fails unless the stored entry has a listener on the port.
    fn check_port(&self, entry: &Value) -> Result<(), Failure> {
        let (name, port) = (&self.name, self.listen.port());
        if entry["Listeners"].as_array().into_iter().flatten().any(|listener| listener["Port"] == port) {
            return Ok(());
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
            if !is_public && self.pass_preflights {
                fields["PassPreflights"] = true.into();
            }
            fields
        });
        let mut listener =
            json!({"Port": self.listen.port(), "Protocol": "http", "Services": routes.collect::<Value>()});
        if let Some(hops) = self.trusted_hops {
            listener["TrustedHops"] = hops.into();
        }
        for (field, file) in [("CertFile", &self.tls_cert), ("KeyFile", &self.tls_key)] {
            let Some(file) = file else { continue };
            if !self.store_only && !file.is_file() {
                return Err(Failure::Usage(format!("there is no file {}", file.display())));
            }
            listener["TLS"][field] = path::absolute(file)?.to_string_lossy().into();
        }
        Ok(json!({"Kind": KIND, "Name": self.name.as_str(), "Listeners": [listener]}))
    }

    /// Audiences that the provider accepts. Empty for any.
    fn audiences(&self, stored: &Value) -> Result<&[String], Failure> {
        // A gateway stores its options at each start. Those that are stored already must not keep it from starting.
        let stays =
            || stored["Issuer"].as_str() == self.jwt_issuer.as_deref() && says_nothing(&stored["Audiences"]);
        match &self.jwt_audience[..] {
            [only] if only == ANY_AUDIENCE => Ok(&[]),
            [] if !stays() => Err(Failure::Usage(format!(
                "the gateway would accept JWTs that were issued for other applications; give --jwt-audience with the \
                 claim aud of yours, or --jwt-audience {ANY_AUDIENCE}"
            ))),
            several if several.iter().any(|audience| audience == ANY_AUDIENCE) => {
                Err(Failure::Usage(format!("give either audiences or --jwt-audience {ANY_AUDIENCE}")))
            }
            given => Ok(given),
        }
    }

    /// Entry for the issuer of JWTs, without its audiences. It has the gateway's name.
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
