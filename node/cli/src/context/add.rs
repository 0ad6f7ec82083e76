//! `spine context add`: joins a cluster as an operator, or records the settings of one without invitations.

use std::{
    env, fs,
    path::{self, Path, PathBuf},
};

use clap::Args;
use spine_client::{Client, Context, TlsFiles};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{Enrolled, Error, IdentityDirectory, Invitation, Role, write_private};

use super::trust;
use crate::{Streams, exit::Failure};

/// File with the hash of the invitation that made a context. It tells a repetition from another cluster.
const INVITATION_HASH: &str = "invitation.sha256";

#[derive(Args, Debug)]
pub(super) struct Add {
    /// Name of the context
    #[arg(value_name = "NAME")]
    context: String,
    /// Line that `spine invite operator` has printed [default: the variable `SPINE_INVITATION`]
    #[arg(conflicts_with_all = ["invitation_file", "Settings"])]
    invitation: Option<String>,
    /// File with the invitation
    #[arg(long, value_name = "FILE", conflicts_with = "Settings")]
    invitation_file: Option<PathBuf>,
    /// Your name in the cluster [default: the one in the invitation, or your login name]
    #[arg(long, conflicts_with = "Settings")]
    name: Option<String>,
    #[command(flatten)]
    settings: Settings,
}

/// Settings of a cluster without invitations. Files are referred to and not copied, so they may be replaced.
#[derive(Args, Debug)]
#[command(next_help_heading = "Without an invitation")]
#[group(requires = "addr")]
struct Settings {
    /// gRPC addresses of the servers
    #[arg(long, value_name = "H:P,…")]
    addr: Option<String>,
    /// Credential
    #[arg(long, conflicts_with = "token_file")]
    token: Option<String>,
    /// File that holds the credential
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Get the credential by `spine login`, with this auth method
    #[arg(long, value_name = "METHOD", conflicts_with_all = ["token", "token_file"])]
    login: Option<String>,
    /// File with the CAs that sign the certificates of the servers
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// File with a certificate that the servers may ask for
    #[arg(long, value_name = "FILE")]
    client_cert: Option<PathBuf>,
    /// File with the private key of that certificate
    #[arg(long, value_name = "FILE")]
    client_key: Option<PathBuf>,
    /// Name that the certificates of the servers must carry
    #[arg(long, value_name = "NAME")]
    tls_server_name: Option<String>,
    /// URLs of the HTTP API
    #[arg(long, value_name = "URL,…")]
    url: Option<String>,
    /// URLs of etcd's API
    #[arg(long, value_name = "URL,…")]
    etcd_url: Option<String>,
    /// File with the key that signs your grants
    #[arg(long, value_name = "KEYFILE")]
    authority: Option<PathBuf>,
}

impl Add {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let name = &self.context;
        if Invitation::is_meant_by(name) {
            return Err(Failure::Usage("give the context a name: spine context add NAME INVITATION".into()));
        }
        let directory = IdentityDirectory::new(Context::directory_of(name)?);
        if directory.path().is_symlink() {
            return Err(exists(name));
        }
        if let Some(addresses) = &self.settings.addr {
            self.settings.store(addresses, name, &directory)?;
            writeln!(streams.out, "added the context {name}")?;
        } else {
            let operator = self.join(&directory).await?;
            writeln!(streams.out, "added the context {name}: you are the operator {operator}")?;
        }
        if Context::set_current_if_first(name)? {
            writeln!(streams.out, "it is the current context")?;
            return super::note_overriding_variables(streams);
        }
        Ok(writeln!(
            streams.out,
            "use it with --context {name}, or make it current: spine context use {name}"
        )?)
    }

    /// Uses the invitation, unless this context has done so. Returns the operator's name.
    async fn join(&self, directory: &IdentityDirectory) -> Result<String, Failure> {
        let invitation = self.invitation()?.expect_role(Role::Operator)?;
        let hash_file = directory.path().join(INVITATION_HASH);
        let hash = hex::encode(invitation.secret.hash());
        let enrolled = if directory.path().join(Context::FILE).exists() {
            let is_same_name = |old: &Enrolled| self.name.as_ref().is_none_or(|name| *name == old.name);
            let is_same_invitation =
                spine_file::read_text(&hash_file, SMALL_FILE_BYTES_MAX).is_ok_and(|old| old == hash);
            if !(is_same_invitation && directory.enrolled()?.as_ref().is_some_and(is_same_name)) {
                return Err(exists(&self.context));
            }
            spine_identity::renew(directory, &invitation.servers).await?
        } else {
            let name = self.name.clone().or(invitation.name.clone()).map_or_else(login_name, Ok)?;
            let is_first_attempt = !directory.path().exists();
            let enrolled = spine_identity::enroll(directory, &invitation, &name).await;
            // After any other error the cluster may know the keys, and a repetition needs them.
            if is_first_attempt && matches!(enrolled, Err(Error::OtherCluster(_) | Error::Refused(_))) {
                fs::remove_dir_all(directory.path())?;
            }
            let enrolled = enrolled?;
            write_private(&hash_file, hash.as_bytes())?;
            enrolled
        };
        write_settings(directory, &enrolled)?;
        Ok(enrolled.name)
    }

    fn invitation(&self) -> Result<Invitation, Failure> {
        if let Some(file) = &self.invitation_file {
            return Ok(Invitation::read(file)?);
        }
        let in_variable = env::var("SPINE_INVITATION").ok().filter(|text| !text.trim().is_empty());
        let text = self.invitation.clone().or(in_variable).ok_or_else(|| {
            Failure::Usage(
                "give the line that `spine invite operator` prints, or the servers with --addr".into(),
            )
        })?;
        Ok(text.parse()?)
    }
}

impl Settings {
    fn store(&self, addresses: &str, name: &str, directory: &IdentityDirectory) -> Result<(), Failure> {
        self.check(addresses)?;
        let absolute = |file: &Option<PathBuf>| file.as_deref().map(absolute_text).transpose();
        let text = lines(&[
            ("SPINE_ADDR", Some(addresses.to_owned())),
            (
                "SPINE_TOKEN_FILE",
                absolute(&self.token_file)?.or(self
                    .token
                    .as_ref()
                    .or(self.login.as_ref())
                    .map(|_| "token".into())),
            ),
            ("SPINE_CA_FILE", absolute(&self.ca_file)?),
            ("SPINE_CLIENT_CERT", absolute(&self.client_cert)?),
            ("SPINE_CLIENT_KEY", absolute(&self.client_key)?),
            ("SPINE_TLS_SERVER_NAME", self.tls_server_name.clone()),
            ("SPINE_URL", self.url.clone()),
            ("SPINE_ETCD_URL", self.etcd_url.clone()),
            ("SPINE_AUTHORITY", absolute(&self.authority)?),
        ])?;
        let file = directory.path().join(Context::FILE);
        let stored = file.exists().then(|| spine_file::read_text(&file, SMALL_FILE_BYTES_MAX)).transpose()?;
        if stored.as_ref().is_some_and(|stored| !trust::is_same_context(stored, &text)) {
            return Err(exists(name));
        }
        if let Some(method) = self.login.as_ref().filter(|_| !file.exists()) {
            crate::login::ContextLogin::create(directory.path(), method)?;
        }
        if let Some(token) = &self.token {
            write_private(&directory.token_file(), format!("{token}\n").as_bytes())?;
        }
        match &self.ca_file {
            Some(given) if stored.as_deref().is_some_and(trust::has_fetched) => {
                trust::add_to_fetched(&file, given)
            }
            _ => Ok(write_private(&file, text.as_bytes())?),
        }
    }

    /// Fails if no client could be made of the settings. No server is asked.
    fn check(&self, addresses: &str) -> Result<(), Failure> {
        let builder = Client::builder(addresses).tls_files(&TlsFiles {
            ca: self.ca_file.clone(),
            certificate: self.client_cert.clone(),
            key: self.client_key.clone(),
            server_name: self.tls_server_name.clone(),
        })?;
        let builder = match (&self.token, &self.token_file) {
            (Some(token), _) if token.trim().is_empty() => {
                return Err(Failure::Usage("--token is empty".into()));
            }
            (Some(token), _) => builder.token(token),
            (None, Some(file)) => builder.token_file(file),
            (None, None) => builder,
        };
        Ok(builder.build().map(drop)?)
    }
}

/// Writes the file of an operator's context. Its paths are relative, so that the directory can be moved.
pub(super) fn write_settings(directory: &IdentityDirectory, enrolled: &Enrolled) -> Result<(), Failure> {
    let relative = |file: PathBuf| file.file_name().map(|name| name.to_string_lossy().into_owned());
    let urls: Vec<_> = enrolled.https_addresses.iter().map(|address| format!("https://{address}")).collect();
    let text = lines(&[
        ("SPINE_ADDR", Some(format!("https://{}", enrolled.grpc_addresses.join(",")))),
        ("SPINE_TOKEN_FILE", relative(directory.token_file())),
        ("SPINE_CA_FILE", relative(directory.ca_file())),
        ("SPINE_TLS_SERVER_NAME", Some(enrolled.server_name())),
        ("SPINE_URL", Some(urls.join(","))),
        ("SPINE_ETCD_URL", Some(enrolled.etcd_urls.join(","))),
        ("SPINE_AUTHORITY", relative(directory.signing_key_file())),
    ])?;
    Ok(write_private(&directory.path().join(Context::FILE), text.as_bytes())?)
}

/// Text of a context's file. It has no quoting, so a value can't have a line end.
fn lines(settings: &[(&str, Option<String>)]) -> Result<String, Failure> {
    let given = settings.iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));
    let line = |(key, value): (_, &str)| {
        if value.contains(char::is_control) {
            return Err(Failure::Usage(format!("the value for {key} has a control character")));
        }
        Ok(format!("{key}={value}\n"))
    };
    given.filter(|(_, value)| !value.is_empty()).map(line).collect()
}

fn absolute_text(file: &Path) -> Result<String, Failure> {
    let unusable = |problem: String| Failure::Usage(format!("can't use {}: {problem}", file.display()));
    let path =
        fs::metadata(file).and_then(|_| path::absolute(file)).map_err(|error| unusable(error.to_string()))?;
    path.into_os_string().into_string().map_err(|_| unusable("its path is no valid text".into()))
}

fn login_name() -> Result<String, Failure> {
    let name =
        ["USER", "LOGNAME"].into_iter().find_map(|name| env::var(name).ok().filter(|name| !name.is_empty()));
    name.ok_or_else(|| {
        Failure::Usage("neither USER nor the invitation has your name; give it with --name".into())
    })
}

fn exists(name: &str) -> Failure {
    Failure::GuardFailed(format!(
        "the context {name} exists with other settings; choose another name, or first run `spine context remove {name}`"
    ))
}
