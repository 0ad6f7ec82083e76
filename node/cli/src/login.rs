//! `spine login` and `spine logout`: a token for the credential of another system.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use clap::Args;

use super::{Connection, Streams, exit::Failure};

/// Get a token for a JWT or for a service account of Kubernetes
#[derive(Args, Debug)]
pub struct Login {
    /// Name of the auth method that accepts the credential
    #[arg(long, value_name = "NAME")]
    method: String,
    /// File with the credential
    #[arg(long, value_name = "FILE")]
    bearer_token_file: PathBuf,
    /// Write the token to this file, which only you can read, instead of printing it
    #[arg(long, alias = "token-sink-file", value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

/// End a login: its token isn't valid any more
#[derive(Args, Debug)]
pub struct Logout {
    #[command(flatten)]
    connection: Connection,
}

impl Login {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let credential = spine_client::read_token_file(&self.bearer_token_file)?;
        let governance = self.connection.or_anonymous().client(streams).await?.governance;
        let token = governance.login(&self.method, &credential).await?;
        let Some(out) = &self.out else {
            return Ok(writeln!(streams.out, "{}", token.secret)?);
        };
        write_secret(out, &token.secret)
            .map_err(|error| Failure::Usage(format!("can't write {}: {error}", out.display())))?;
        Ok(writeln!(streams.out, "logged in: the token is in {}", out.display())?)
    }
}

impl Logout {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        self.connection.client(streams).await?.governance.logout().await?;
        Ok(writeln!(streams.out, "logged out")?)
    }
}

/// Writes a secret to a file that only its owner can read. An existing file is replaced as a whole, so that a
/// program that reads it again never sees a part.
#[expect(clippy::disallowed_methods, reason = "a file of the user, not of the server")]
fn write_secret(path: &Path, secret: &str) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let new = path.with_file_name(name);
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    writeln!(file, "{secret}")?;
    fs::rename(&new, path)
}
