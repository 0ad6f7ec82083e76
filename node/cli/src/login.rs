//! `spine login` and `spine logout`: a token for a person's account, or for the credential of another system.

mod browser;

use std::path::{Path, PathBuf};

use clap::Args;
use spine_client::{Context, proto as v1};
use spine_core::WallTime;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::write_private;
use spine_replica::world::clock::{Clock, OsClock};

pub(crate) use self::browser::CALLBACK;
use super::{Connection, Streams, administration::SecretFile, exit::Failure};

/// Get a token: with your company's account in a browser, or for a JWT or a service account of Kubernetes
#[derive(Args, Debug)]
pub struct Login {
    /// Name of the auth method [default: that of the context, or the only one for browsers]
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// File with the credential. Without it you log in with a browser
    #[arg(long, value_name = "FILE", requires = "method")]
    bearer_token_file: Option<PathBuf>,
    /// Open no browser here: print the address, and ask for the code that the UI shows. Use this over SSH
    #[arg(long, conflicts_with = "bearer_token_file")]
    no_browser: bool,
    /// Make no token, and show your claims and which binding rules select you
    #[arg(long, conflicts_with_all = ["bearer_token_file", "out"])]
    explain: bool,
    /// Write the token to this file, which only you can read [default: into a context with --login; else it is printed]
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

/// Login of a context that was added with `--login`. Its file has the method, and then the token's expiry.
pub(crate) struct ContextLogin {
    file: PathBuf,
    method: String,
    expires: WallTime,
}

impl Login {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let file = self.out.as_deref().map(SecretFile::replacing).transpose()?;
        let of_context = self.connection.context()?.and_then(ContextLogin::of);
        let token = if let Some(credential) = &self.bearer_token_file {
            let credential = spine_client::read_token_file(credential)?;
            let client = self.connection.clone().anonymous().client(streams).await?;
            client.governance.login(self.method.clone().unwrap_or_default(), &credential).await?
        } else {
            let client = self.connection.clone().anonymous().client(streams).await?;
            let method = self.method.clone().or(of_context.as_ref().map(|login| login.method.clone()));
            let options = browser::Options {
                method: method.unwrap_or_default(),
                opens: !self.no_browser,
                explain: self.explain,
            };
            let person = browser::log_in(&client, options, streams).await?;
            let Some(token) = person.token else { return explain(&person, streams) };
            if let Some(login) = of_context.filter(|_| file.is_none()) {
                let expires = WallTime(token.expires_ms.unwrap_or(u64::MAX));
                login.store(&token.secret, expires)?;
                if let Some(context) = self.connection.context()? {
                    // The CAs that it has still work, and the next login tries again.
                    let _ = crate::context::trust::refresh(context).await;
                }
                return Ok(writeln!(streams.out, "logged in as {} until {expires}", person.name)?);
            }
            token
        };
        let Some((file, out)) = file.zip(self.out) else {
            return Ok(writeln!(streams.out, "{}", token.secret)?);
        };
        file.write(&token.secret)?;
        Ok(writeln!(streams.out, "logged in: the token is in {}", out.display())?)
    }
}

fn explain(person: &v1::FinishLoginResponse, streams: &mut Streams<'_>) -> Result<(), Failure> {
    writeln!(streams.out, "name: {}\nclaims: {}", person.name, person.claims_json)?;
    let verdicts = [("yes", &person.selecting_rules), ("no", &person.other_rules)];
    for (verdict, rules) in verdicts {
        rules.iter().try_for_each(|rule| writeln!(streams.out, "{verdict}: {rule}"))?;
    }
    Ok(())
}

impl Logout {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        self.connection.client(streams).await?.governance.logout().await?;
        if let Some(login) = self.connection.context_login() {
            login.store("", WallTime(0))?;
        }
        Ok(writeln!(streams.out, "logged out")?)
    }
}

impl ContextLogin {
    const FILE: &str = "login";

    /// Lets the context in a directory get its token by a login.
    pub(crate) fn create(directory: &Path, method: &str) -> Result<(), Failure> {
        Ok(write_private(&directory.join(Self::FILE), format!("{method}\n0").as_bytes())?)
    }

    pub(crate) fn of(context: &Context) -> Option<Self> {
        let file = context.file().with_file_name(Self::FILE);
        let text = spine_file::read_text(&file, SMALL_FILE_BYTES_MAX).ok()?;
        let (method, expires) = text.split_once('\n')?;
        Some(Self { method: method.to_owned(), expires: WallTime(expires.trim().parse().ok()?), file })
    }

    /// Refuses to go on without a valid token.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self.expires {
            WallTime(0) => Err(Failure::GuardFailed("you aren't logged in; run `spine login`".into())),
            expires if expires <= OsClock.wall() => {
                Err(Failure::GuardFailed(format!("your login has expired at {expires}; run `spine login`")))
            }
            _ => Ok(()),
        }
    }

    fn store(&self, token: &str, expires: WallTime) -> Result<(), Failure> {
        write_private(&self.file.with_file_name("token"), format!("{token}\n").as_bytes())?;
        Ok(write_private(&self.file, format!("{}\n{}", self.method, expires.0).as_bytes())?)
    }
}
