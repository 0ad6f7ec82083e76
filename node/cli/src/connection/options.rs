//! Flags and variables of a connection, and their precedence.

use std::{path::PathBuf, time::Duration};

use clap::{ArgMatches, Args, Command, FromArgMatches, error::ErrorKind, parser::ValueSource};
use spine_client::{Context, TlsFiles};

use super::{ADDR_DEFAULT, Connection};
use crate::duration;

/// Heading of these options in the help. Each names it, because clap would pass a heading of the structure on
/// to the options that follow it.
const HEADING: &str = "Connection";

/// Options for the connection to a cluster.
#[derive(Args)]
#[group(skip)]
struct ConnectionOptions {
    /// Context with the addresses, CA and credential of the cluster, or none [default: the current one]
    #[arg(long, env = "SPINE_CONTEXT", global = true, help_heading = HEADING, value_name = "NAME")]
    context: Option<String>,
    /// Addresses of the servers to use [default: those of the context, or 127.0.0.1:8502]
    #[arg(long, alias = "endpoints", env = "SPINE_ADDR", global = true, value_name = "H:P,…")]
    #[arg(help_heading = HEADING)]
    addr: Option<String>,
    /// Credential for the requests
    #[arg(long, env = "SPINE_TOKEN", hide_env_values = true, global = true, help_heading = HEADING)]
    token: Option<String>,
    /// File that holds the credential. It is read again while a command runs
    #[arg(long, env = "SPINE_TOKEN_FILE", global = true, help_heading = HEADING, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// File with the CAs that sign the certificates of the servers [default: the CAs of this machine]
    #[arg(long, alias = "cacert", env = "SPINE_CA_FILE", global = true, value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    ca_file: Option<PathBuf>,
    /// File with a certificate that the servers may ask for
    #[arg(long, alias = "cert", env = "SPINE_CLIENT_CERT", global = true, value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    client_cert: Option<PathBuf>,
    /// File with the private key of that certificate
    #[arg(long, env = "SPINE_CLIENT_KEY", global = true, help_heading = HEADING, value_name = "FILE")]
    client_key: Option<PathBuf>,
    /// Name that the certificates of the servers must carry [default: the host in the address]
    #[arg(long, env = "SPINE_TLS_SERVER_NAME", global = true, help_heading = HEADING, value_name = "NAME")]
    tls_server_name: Option<String>,
    /// Timeout of a call, such as 500ms, 5s or 2m
    #[arg(long, default_value = "5s", value_parser = duration, global = true, value_name = "TIME")]
    #[arg(help_heading = HEADING)]
    timeout: Duration,
    /// Read from any server without asking the leader; the data may be stale
    #[arg(long, global = true, help_heading = HEADING)]
    stale: bool,
}

impl ConnectionOptions {
    /// Forgets the addresses, credentials and settings for TLS that are no flags.
    fn keep_only(&mut self, is_flag: impl Fn(&str) -> bool) {
        let texts = [
            ("addr", &mut self.addr),
            ("token", &mut self.token),
            ("tls_server_name", &mut self.tls_server_name),
        ];
        for (id, text) in texts {
            text.take_if(|_| !is_flag(id));
        }
        let files = [
            ("token_file", &mut self.token_file),
            ("ca_file", &mut self.ca_file),
            ("client_cert", &mut self.client_cert),
            ("client_key", &mut self.client_key),
        ];
        for (id, file) in files {
            file.take_if(|_| !is_flag(id));
        }
    }
}

impl Args for Connection {
    fn augment_args(command: Command) -> Command {
        ConnectionOptions::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ConnectionOptions::augment_args_for_update(command)
    }
}

/// Not derived, because the precedence depends on where a value came from.
impl FromArgMatches for Connection {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut options = ConnectionOptions::from_arg_matches(matches)?;
        let is_flag = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let is_variable = |id: &str| matches.value_source(id) == Some(ValueSource::EnvVariable);
        if is_flag("token") && is_flag("token_file") {
            let problem = "the argument '--token <TOKEN>' cannot be used with '--token-file <FILE>'\n";
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, problem));
        }
        // The client reads the variable itself, whose file may be missing.
        let name = options.context.as_deref().filter(|_| !is_variable("context"));
        let context = Context::find_for(name, options.addr.as_deref()).map(|context| context.map(Box::new));
        let found = context.as_ref().ok().and_then(Option::as_deref);
        // After `spine context env`, the variables would send a command with `--context` to the wrong cluster.
        let ignores_variables = is_flag("context")
            && is_variable("addr")
            && found.is_some_and(|context| options.addr.as_deref() != Some(context.addresses()));
        if ignores_variables {
            options.keep_only(is_flag);
        }

        let given = options.addr.as_deref();
        let token = options.token.filter(|_| !is_flag("token_file"));
        let token_file = match (options.token_file, found) {
            _ if token.is_some() => Ok(None),
            (None, Some(context)) if ignores_variables => Ok(context.token_file()),
            (None, Some(context)) => context.default_token_file(),
            (file, _) => Ok(file),
        };
        let tls = TlsFiles {
            ca: options.ca_file,
            certificate: options.client_cert,
            key: options.client_key,
            server_name: options.tls_server_name,
        };
        let (addr, tls) = match found {
            Some(context) => (context.complete_addresses(given), context.complete_tls(tls)),
            None => (given.unwrap_or(ADDR_DEFAULT).to_owned(), tls),
        };
        let ConnectionOptions { timeout, stale, .. } = options;
        Ok(Self { addr, token, token_file, tls, timeout, stale, context, ignores_variables })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
