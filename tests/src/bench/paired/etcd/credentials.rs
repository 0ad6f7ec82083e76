//! Certificates and tokens of the production column. On both sides, the clients may only read and write
//! `bench/`.

use std::{
    cell::RefCell,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use http::HeaderValue;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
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
    paired::{options::Program, processes::output_of},
};

/// Spine's management token, and the password of etcd's users.
const SECRET: &str = "5ec2e700-0000-4000-8000-000000000003";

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
    directory: PathBuf,
    pub(crate) tls: TlsConnector,
    /// Token of each [`User`].
    tokens: RefCell<[Option<HeaderValue>; 2]>,
}

impl Credentials {
    /// Makes a CA and a certificate for the servers. There are no tokens yet.
    pub(crate) fn new(spine: &Program, directory: &Path) -> BenchResult<Self> {
        output_of(spine.command().args(["tls", "init", "--dir"]).arg(directory))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(directory.join("ca.pem"))?)?;
        let mut config =
            ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".into()];
        Ok(Self { directory: directory.into(), tls: Arc::new(config).into(), tokens: RefCell::default() })
    }

    pub(crate) fn token(&self, user: User) -> Option<HeaderValue> {
        self.tokens.borrow()[user as usize].clone()
    }

    /// Makes Spine's root authority, its management token, and the clients' grant.
    pub(crate) fn issue_grant(&self, spine: &Program) -> BenchResult {
        output_of(spine.command().args(["governance", "init", "--out"]).arg(&self.directory))?;
        let token_file = self.directory.join("root.token");
        fs::write(&token_file, SECRET)?;
        fs::set_permissions(token_file, Permissions::from_mode(0o600))?;
        let mut issue = spine.command();
        issue.args("grant issue --subject client --write key:bench/ --ttl 1d".split(' '));
        self.add_files(&mut issue, &[("--authority", "root.key")]);
        let grant = output_of(&mut issue)?;
        self.tokens.replace([Some(grant.trim().parse()?), Some(SECRET.parse()?)]);
        Ok(())
    }

    pub(crate) fn configure_spine(&self, command: &mut Command) {
        command.args(["--etcd-tls", "require", "--peer-tls", "require"]);
        let files = [
            ("--tls-cert", "server.pem"),
            ("--tls-key", "server.key"),
            ("--peer-tls-cert", "server.pem"),
            ("--peer-tls-key", "server.key"),
            ("--peer-tls-ca", "ca.pem"),
            ("--governance-root", "root.pub"),
            ("--initial-management-token-file", "root.token"),
        ];
        self.add_files(command, &files);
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
        self.add_files(command, &files);
    }

    fn add_files(&self, command: &mut Command, files: &[(&str, &str)]) {
        for (option, file) in files {
            command.arg(option).arg(self.directory.join(file));
        }
    }

    /// Gets new tokens from etcd. A server forgets them when it restarts.
    pub(crate) async fn log_in(&self, channel: &Channel) -> BenchResult {
        for user in User::ALL {
            let request = AuthenticateRequest { name: user.name(), password: SECRET.into() };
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
        let user = AuthUserAddRequest {
            name: name.clone(),
            password: SECRET.into(),
            ..AuthUserAddRequest::default()
        };
        channel.call::<()>("/etcdserverpb.Auth/UserAdd", &user).await?;
        let role = AuthRoleAddRequest { name: name.clone() };
        channel.call::<()>("/etcdserverpb.Auth/RoleAdd", &role).await?;
        let both = AuthUserGrantRoleRequest { user: name.clone(), role: name };
        channel.call::<()>("/etcdserverpb.Auth/UserGrantRole", &both).await?;
    }
    let right = AuthRoleGrantPermissionRequest {
        name: User::Client.name(),
        perm: Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: "bench/".into(),
            range_end: "bench0".into(),
        }),
    };
    channel.call::<()>("/etcdserverpb.Auth/RoleGrantPermission", &right).await?;
    channel.call("/etcdserverpb.Auth/AuthEnable", &()).await
}
