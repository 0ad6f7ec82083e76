//! The registry that Spine replaces: a real Consul or etcd of one server, with access control and durable
//! data, on the harness's own host.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::{
    PREFIXES,
    migration::{Rights, create_mirror_token, set_mirror_token},
    program::Program,
};
use crate::{
    access::Access,
    client::{Failure, NodeClient, http_builder},
    db,
    endpoint::Endpoint,
    governance::ROOT_SECRET,
    history::{Dialect, OLD_REGISTRY},
    workload::sidecars::retry,
};

/// Subdirectory of the run's directory for the old registry's data, and the mirror's exports.
pub const OLD_DATA: &str = "old";

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 18_500);
const PEER_PORT: u16 = 18_300;
const GOSSIP_PORT: u16 = 18_301;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// Holder of a credential for the old registry.
#[derive(Clone, Copy)]
pub(super) enum User {
    Root,
    Mirror,
    /// Has only the rules that the mirror switches at a cutover.
    Client,
}

impl User {
    /// Returns its name in etcd.
    fn name(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Mirror => "mirror",
            Self::Client => "client",
        }
    }

    /// Returns its token, or its password in etcd.
    pub(super) fn secret(self) -> &'static str {
        match self {
            Self::Root => ROOT_SECRET,
            Self::Mirror => "5ec2e700-0000-4000-8000-0000000000a1",
            Self::Client => "5ec2e700-0000-4000-8000-0000000000a2",
        }
    }
}

/// Running Consul or etcd.
#[derive(Debug)]
pub(super) struct OldRegistry {
    /// `Consul` or `Etcd`.
    pub(super) dialect: Dialect,
    pub(super) program: Program,
    http: reqwest::Client,
}

impl OldRegistry {
    /// Starts Consul for an odd seed and etcd for an even one, and creates the users.
    pub(super) async fn start(seed: u64, directory: &Path) -> io::Result<Self> {
        let dialect = if seed.is_multiple_of(2) { Dialect::Etcd } else { Dialect::Consul };
        let mut command = Command::new(db::program(&dialect.to_string())?);
        let data = directory.join(OLD_DATA);
        fs::create_dir_all(&data)?;
        if dialect == Dialect::Etcd {
            command.args(etcd_arguments());
        } else {
            let settings = data.join("consul.json");
            fs::write(&settings, consul_settings().to_string())?;
            command.args(["agent", "-config-file"]).arg(settings);
        }
        command.arg("--data-dir").arg(data.join("data"));
        let program = Program::start(OLD_REGISTRY, command, directory)?;
        let http = http_builder().timeout(RESPONSE_TIMEOUT).build().map_err(io::Error::other)?;
        let old = Self { dialect, program, http };
        let created =
            if dialect == Dialect::Etcd { old.create_users().await } else { old.create_tokens().await };
        created.map_err(|error| io::Error::other(format!("{dialect}: {error}\n{}", old.program.log())))?;
        Ok(old)
    }

    /// Adds the kind, the address and a credential to a command of `spine mirror`.
    pub(super) fn name_in(&self, command: &mut Command, user: User) {
        command.args([self.dialect.to_string(), ADDRESS.to_string()]);
        // The services belong to other workloads.
        command.args(["--no-services", "--old-token", user.secret()]);
        command.args(["--old-user", &format!("{}:{}", user.name(), user.secret())]);
    }

    /// Creates a client. With etcd that needs a login.
    pub(super) async fn connect(&self, user: User) -> Result<NodeClient, String> {
        let secret = match self.dialect {
            Dialect::Etcd => self.log_in(user).await?,
            Dialect::Consul | Dialect::Native => user.secret().to_owned(),
        };
        let (name, access) = (OLD_REGISTRY.to_owned(), Access::default().with_secret(&secret));
        let etcd = (self.dialect == Dialect::Etcd).then_some(ADDRESS);
        Ok(NodeClient::new(&Endpoint { name, http: ADDRESS, grpc: ADDRESS, etcd, access }))
    }

    /// Changes the rights of the mirror. In etcd it has all of them or none, because only the role `root` may
    /// switch a rule.
    pub(super) async fn set_rights(&self, rights: Rights) -> Result<(), String> {
        if self.dialect == Dialect::Consul {
            return set_mirror_token(&self.connect(User::Root).await?.consul, rights).await;
        }
        let (user, token) = (User::Mirror.name(), self.log_in(User::Root).await?);
        let (path, body) = match rights {
            Rights::All => ("user/grant", json!({"user": user, "role": "root"})),
            Rights::Partial | Rights::None => ("user/revoke", json!({"name": user, "role": "root"})),
        };
        self.call_auth(path, &body, Some(&token)).await.map(drop)
    }

    async fn create_tokens(&self) -> io::Result<()> {
        let consul = self.connect(User::Root).await.map_err(io::Error::other)?.consul;
        // Consul refuses policies for a moment after its election.
        let put = async |path: &str, body: Value| {
            let put = async || consul.put_json(path, &body).await.map_err(Failure::into_text);
            retry(async || put().await.map_err(io::Error::other)).await
        };
        for prefix in PREFIXES {
            let rules = format!("key_prefix {prefix:?} {{ policy = \"write\" }}");
            put("/acl/policy", json!({"Name": rule_name(prefix), "Rules": rules})).await?;
        }
        let policies = PREFIXES.map(|prefix| json!({"Name": rule_name(prefix)}));
        put("/acl/token", json!({"SecretID": User::Client.secret(), "Policies": policies})).await?;
        create_mirror_token(&consul, r#"acl = "write""#).await
    }

    async fn create_users(&self) -> io::Result<()> {
        let mut calls = vec![("role/add", json!({"name": "root"}))];
        let grant = |user: User, role: &str| ("user/grant", json!({"user": user.name(), "role": role}));
        for user in [User::Root, User::Mirror, User::Client] {
            calls.push(("user/add", json!({"name": user.name(), "password": user.secret()})));
        }
        for prefix in PREFIXES {
            let name = rule_name(prefix);
            // The character after `/` is `0`.
            let end = format!("{}0", prefix.trim_end_matches('/'));
            let [key, end] = [prefix, &end].map(|key| BASE64_STANDARD.encode(key));
            let permission = json!({"permType": "READWRITE", "key": key, "range_end": end});
            calls.push(("role/add", json!({"name": name})));
            calls.push(("role/grant", json!({"name": name, "perm": permission})));
            calls.push(grant(User::Client, &name));
        }
        calls.extend([grant(User::Root, "root"), grant(User::Mirror, "root"), ("enable", json!({}))]);
        for (path, body) in calls {
            retry(async || self.call_auth(path, &body, None).await.map_err(io::Error::other)).await?;
        }
        Ok(())
    }

    async fn log_in(&self, user: User) -> Result<String, String> {
        let login = json!({"name": user.name(), "password": user.secret()});
        let answer = self.call_auth("authenticate", &login, None).await?;
        answer["token"].as_str().map(str::to_owned).ok_or_else(|| format!("no token in {answer}"))
    }

    /// Calls etcd's service for access control, through its JSON gateway.
    async fn call_auth(&self, path: &str, body: &Value, token: Option<&str>) -> Result<Value, String> {
        let mut request = self.http.post(format!("http://{ADDRESS}/v3/auth/{path}")).json(body);
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        let response = request.send().await.map_err(|error| error.to_string())?;
        let is_success = response.status().is_success();
        let answer: Value = response.json().await.map_err(|error| error.to_string())?;
        if is_success { Ok(answer) } else { Err(format!("{path}: {answer}")) }
    }
}

/// Returns the name of the policy or role that the mirror switches for a prefix.
fn rule_name(prefix: &str) -> String {
    format!("spine-mirror-{}", prefix.trim_end_matches('/').replace('/', "-"))
}

fn consul_settings() -> Value {
    json!({
        "server": true,
        "bootstrap": true,
        "node_name": OLD_REGISTRY,
        "disable_update_check": true,
        "bind_addr": ADDRESS.ip(),
        "ports": {
            "http": ADDRESS.port(), "server": PEER_PORT, "serf_lan": GOSSIP_PORT,
            "serf_wan": -1, "dns": -1, "grpc": -1,
        },
        // With the default, the election after each start takes five times as long.
        "performance": {"raft_multiplier": 1},
        // All clients have one address.
        "limits": {"http_max_conns_per_client": 10_000},
        "acl": {"enabled": true, "default_policy": "deny", "tokens": {"master": User::Root.secret()}},
    })
}

fn etcd_arguments() -> [String; 6] {
    let peer = SocketAddr::new(ADDRESS.ip(), PEER_PORT);
    [
        format!("--listen-client-urls=http://{ADDRESS}"),
        format!("--advertise-client-urls=http://{ADDRESS}"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{peer}"),
        format!("--initial-cluster=default=http://{peer}"),
        // Clients log in again after each error.
        "--bcrypt-cost=4".to_owned(),
    ]
}
