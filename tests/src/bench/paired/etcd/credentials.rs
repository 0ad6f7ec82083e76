//! Certificates and tokens of the production column. On both sides, the clients may only read and write
//! `bench/`, except for etcd's tool.

use std::{cell::RefCell, path::Path, process::Command};

use http::HeaderValue;
use spine_etcd_proto::{
    authpb::{Permission, permission},
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
        AuthenticateRequest, AuthenticateResponse,
    },
};
use tokio_rustls::TlsConnector;

use super::grpc::Channel;
use crate::{
    BenchResult,
    secure::{Keys, ROOT_TOKEN, spine},
};

/// Password of etcd's users.
const PASSWORD: &str = ROOT_TOKEN;

/// Sender of a request.
#[derive(Clone, Copy)]
pub(crate) enum User {
    Client,
    /// Makes snapshots, compactions and leadership transfers.
    Root,
}

impl User {
    const ALL: [Self; 2] = [Self::Client, Self::Root];

    fn name(self) -> String {
        match self {
            Self::Client => "client".into(),
            Self::Root => "root".into(),
        }
    }
}

/// Credentials of one cluster.
pub(crate) struct Credentials {
    keys: Keys,
    pub(crate) tls: TlsConnector,
    /// Token of each [`User`].
    tokens: RefCell<[Option<HeaderValue>; 2]>,
}

impl Credentials {
    /// Makes the keys. There are no tokens yet.
    pub(crate) fn new(directory: &Path) -> BenchResult<Self> {
        let keys = Keys::create(directory)?;
        Ok(Self { tls: keys.connector("h2")?, keys, tokens: RefCell::default() })
    }

    pub(crate) fn token(&self, user: User) -> Option<HeaderValue> {
        self.tokens.borrow()[user as usize].clone()
    }

    /// Makes the tokens for Spine: a grant for the clients, and the management token.
    pub(crate) fn issue_grant(&self) -> BenchResult {
        let authority = self.keys.path("root.key");
        let issue = "grant issue --subject client --write key:bench/ --ttl 1d --authority".split(' ');
        let grant = spine(&issue.chain([authority.as_str()]).collect::<Vec<_>>())?;
        self.tokens.replace([Some(grant.trim().parse()?), Some(ROOT_TOKEN.parse()?)]);
        Ok(())
    }

    pub(crate) fn configure_spine(&self, command: &mut Command) {
        command.args(["--etcd-tls", "require", "--grpc-tls", "require"]).args(self.keys.server_options());
    }

    pub(crate) fn configure_etcd(&self, command: &mut Command) {
        command.args(["--peer-client-cert-auth", "--auth-token-ttl", "86400"]);
        let files = [
            ("--cert-file", "server.pem"),
            ("--key-file", "server.key"),
            ("--peer-cert-file", "server.pem"),
            ("--peer-key-file", "server.key"),
            ("--peer-trusted-ca-file", "ca.pem"),
        ];
        command.args(self.keys.options(&files));
    }

    /// Makes a user for etcd's tool, whose keys have no prefix. Returns the tool's options for that user.
    pub(crate) async fn add_tool_user(&self, root: &Channel) -> BenchResult<Vec<String>> {
        add_user(root, "tool").await?;
        grant(root, "tool", "\0", "\0").await?;
        let mut options = self.keys.options(&[("--cacert", "ca.pem")]);
        options.extend(["--user".into(), format!("tool:{PASSWORD}")]);
        Ok(options)
    }

    /// Gets new tokens from etcd. A server forgets them when it restarts.
    pub(crate) async fn log_in(&self, channel: &Channel) -> BenchResult {
        for user in User::ALL {
            let request = AuthenticateRequest { name: user.name(), password: PASSWORD.into() };
            let response: AuthenticateResponse =
                channel.call("/etcdserverpb.Auth/Authenticate", &request).await?;
            self.tokens.borrow_mut()[user as usize] = Some(response.token.parse()?);
        }
        Ok(())
    }
}

/// Makes etcd's users, each with a role of the same name, and enables authentication.
pub(crate) async fn enable_auth(channel: &Channel) -> BenchResult {
    for name in User::ALL.map(User::name) {
        add_user(channel, &name).await?;
    }
    grant(channel, &User::Client.name(), "bench/", "bench0").await?;
    channel.call("/etcdserverpb.Auth/AuthEnable", &()).await
}

async fn add_user(channel: &Channel, name: &str) -> BenchResult {
    let user =
        AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..AuthUserAddRequest::default() };
    channel.call::<()>("/etcdserverpb.Auth/UserAdd", &user).await?;
    channel.call::<()>("/etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name: name.into() }).await?;
    let both = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
    channel.call("/etcdserverpb.Auth/UserGrantRole", &both).await
}

/// Lets a role read and write a range of keys.
async fn grant(channel: &Channel, role: &str, key: &'static str, range_end: &'static str) -> BenchResult {
    let perm_type = permission::Type::Readwrite.into();
    let perm = Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
    let right = AuthRoleGrantPermissionRequest { name: role.into(), perm };
    channel.call("/etcdserverpb.Auth/RoleGrantPermission", &right).await
}
