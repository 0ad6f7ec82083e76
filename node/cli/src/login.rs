//! `spine login` and `spine logout`: a token for the credential of another system.

use std::path::PathBuf;

use clap::Args;

use super::{Connection, Streams, administration::SecretFile, exit::Failure};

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
        let file = self.out.as_deref().map(SecretFile::replacing).transpose()?;
        let governance = self.connection.or_anonymous().client(streams).await?.governance;
        let token = governance.login(&self.method, &credential).await?;
        let Some((file, out)) = file.zip(self.out) else {
            return Ok(writeln!(streams.out, "{}", token.secret)?);
        };
        file.write(&token.secret)?;
        Ok(writeln!(streams.out, "logged in: the token is in {}", out.display())?)
    }
}

impl Logout {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        self.connection.client(streams).await?.governance.logout().await?;
        Ok(writeln!(streams.out, "logged out")?)
    }
}
