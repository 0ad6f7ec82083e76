//! Flags and variables of a connection, and their precedence.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{ArgMatches, Args, Command, FromArgMatches, error::ErrorKind, parser::ValueSource};
use spine_client::{Context, TlsFiles};

use super::{ADDR_DEFAULT, Connection};
use crate::{dev_marker, duration};

/// Heading of these options in the help. Each names it, because clap would pass a heading of the structure on
/// to the options that follow it.
pub(crate) const HEADING: &str = "Connection";

/// Data directory of the container image. The image names a context in it, which only some servers write.
const IMAGE_DATA_DIR: &str = "/var/lib/spine";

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
    /// Use Consul's variables if there is no other credential. Only `spine acl` does, because during a
    /// migration they have a token of the old cluster
    #[arg(long, global = true, hide = true)]
    consul_token: bool,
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
        let is_named = Context::is_named(name);
        let found = context.as_ref().ok().and_then(Option::as_deref);
        // After `spine context env`, the variables would send a command with `--context` to the wrong cluster.
        let ignores_variables = is_flag("context")
            && is_variable("addr")
            && found.is_some_and(|context| options.addr.as_deref() != Some(context.addresses()));
        let mut notes = Vec::new();
        if let Some(name) = found.filter(|_| ignores_variables).map(Context::name) {
            notes.push(format!(
                "--context {name} overrides SPINE_ADDR, and the variables for its credential and TLS"
            ));
            options.keep_only(is_flag);
        }
        if matches!(context, Ok(None)) && options.addr.is_none() {
            notes.extend(options.context.as_deref().and_then(missing_context_note));
        }
        let given = options.addr.as_deref();
        let current = found.filter(|_| given.is_none() && !is_named);
        let write_refusal = current.and_then(dev_marker::write_refusal);
        let mut token = options.token.filter(|_| !is_flag("token_file"));
        let mut token_file = match (options.token_file, found) {
            _ if token.is_some() => Ok(None),
            (None, Some(context)) if ignores_variables => Ok(context.token_file()),
            (None, Some(context)) => context.default_token_file(),
            (file, _) => Ok(file),
        };
        if options.consul_token && !is_flag("token") && !is_flag("token_file") {
            let variable = |name| env::var(name).ok().filter(|value| !value.trim().is_empty());
            // As in Consul, the file takes precedence.
            let file = variable("CONSUL_HTTP_TOKEN_FILE").map(PathBuf::from);
            let of_consul = (variable("CONSUL_HTTP_TOKEN").filter(|_| file.is_none()), file);
            match token_file.as_ref().map(|file| (token.clone(), file.clone())) {
                Ok((None, None)) => (token, token_file) = (of_consul.0, Ok(of_consul.1)),
                Ok(own) if own != of_consul && of_consul != (None, None) => notes.push(
                    "CONSUL_HTTP_TOKEN and CONSUL_HTTP_TOKEN_FILE aren't used, because the context or a variable of \
                     Spine has a credential; --token overrides that"
                        .to_owned(),
                ),
                Ok(_) | Err(_) => {}
            }
        }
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
        Ok(Self { addr, token, token_file, tls, timeout, stale, context, notes, write_refusal })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Note for a value of `SPINE_CONTEXT` that gave no context, unless that is intended.
fn missing_context_note(name: &str) -> Option<String> {
    (name.contains('/') && !Path::new(name).starts_with(IMAGE_DATA_DIR))
        .then(|| format!("SPINE_CONTEXT names {name}, which doesn't exist; using {ADDR_DEFAULT}"))
}

#[cfg(test)]
mod tests {
    use super::missing_context_note;

    #[test]
    fn a_mistyped_path_of_a_context_is_named() {
        assert!(
            missing_context_note("/var/lib/spin/identity/context.env").unwrap().contains("doesn't exist")
        );
        for intended in
            ["none", "/var/lib/spine/identity/context.env", "/var/lib/spine/data/identity/context.env"]
        {
            assert_eq!(missing_context_note(intended), None);
        }
    }
}
