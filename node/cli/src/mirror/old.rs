//! Options for the old registry. Those that aren't given come from the variables of that registry's own
//! command line.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_mirror::{OldRegistry, TlsPem};
use spine_server::config::HostPort;

use crate::exit::Failure;

/// Options for the old registry.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Old registry")]
#[expect(clippy::doc_markdown, reason = "the comments are the help")]
pub(super) struct OldOptions {
    /// Leave out Consul's services
    #[arg(long)]
    pub(super) no_services: bool,
    /// Token for Consul [default: CONSUL_HTTP_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    old_token: Option<String>,
    /// File with that token [default: CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    old_token_file: Option<PathBuf>,
    /// User of etcd. The password may be in ETCDCTL_PASSWORD instead
    #[arg(long, env = "ETCDCTL_USER", hide_env_values = true, value_name = "NAME:PASSWORD")]
    old_user: Option<String>,
    /// File with the CAs that sign its certificate [default: CONSUL_CACERT, CONSUL_CAPATH or ETCDCTL_CACERT,
    /// else the CAs of this machine]
    #[arg(long, value_name = "FILE")]
    old_ca_file: Option<PathBuf>,
    /// File with a certificate that it may ask for [default: CONSUL_CLIENT_CERT or ETCDCTL_CERT]
    #[arg(long, value_name = "FILE", requires = "old_client_key")]
    old_client_cert: Option<PathBuf>,
    /// File with the private key of that certificate [default: CONSUL_CLIENT_KEY or ETCDCTL_KEY]
    #[arg(long, value_name = "FILE", requires = "old_client_cert")]
    old_client_key: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum OldKind {
    Consul,
    Etcd,
}

impl OldOptions {
    /// Creates the client of the old registry.
    pub(super) fn open(mut self, kind: OldKind, url: Option<String>) -> Result<OldRegistry, Failure> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let url = self.complete(kind, url, variable)?;
        let tls = TlsPem {
            ca: self.old_ca_file.as_deref().map(read_certificates).transpose()?,
            identity: match self.old_client_cert.zip(self.old_client_key) {
                Some((certificate, key)) => Some([read(&certificate)?, read(&key)?].join(&b'\n')),
                None => None,
            },
        };
        let has_credential = match kind {
            OldKind::Consul => self.old_token.is_some() || self.old_token_file.is_some(),
            OldKind::Etcd => self.old_user.is_some(),
        };
        if has_credential && tls.ca.is_none() && tls.identity.is_none() && is_remote_without_scheme(&url) {
            return Err(Failure::Usage(
                "the credential would go to the old registry in plain text; begin its address with https://, or with \
                 http:// if the network is protected"
                    .into(),
            ));
        }
        let old = match kind {
            OldKind::Consul => {
                let from_file = self.old_token_file.as_deref().map(read_token).transpose()?;
                OldRegistry::consul(&url, &tls, from_file.or(self.old_token))?
            }
            OldKind::Etcd => OldRegistry::etcd(&url, &tls, self.old_user.as_deref())?,
        };
        Ok(if self.no_services { old.without_services() } else { old })
    }

    /// Fills the options that aren't given. Returns the address.
    fn complete(
        &mut self,
        kind: OldKind,
        url: Option<String>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<String, Failure> {
        let [address, ca, certificate, key] = match kind {
            OldKind::Consul => {
                ["CONSUL_HTTP_ADDR", "CONSUL_CACERT", "CONSUL_CLIENT_CERT", "CONSUL_CLIENT_KEY"]
            }
            OldKind::Etcd => ["ETCDCTL_ENDPOINTS", "ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"],
        };
        let first = || Some(variable(address)?.split(',').next()?.trim().to_owned());
        let missing = || Failure::Usage(format!("name the address of the old registry, or set {address}"));
        let mut url = url.or_else(first).ok_or_else(missing)?;
        let path = |name: &str| variable(name).map(PathBuf::from);
        let mut ca = path(ca);
        if kind == OldKind::Consul {
            self.old_token.take_if(|token| token.is_empty());
            if self.old_token.is_none() && self.old_token_file.is_none() {
                // The file takes precedence, as in Consul's client.
                self.old_token = variable("CONSUL_HTTP_TOKEN");
                self.old_token_file = path("CONSUL_HTTP_TOKEN_FILE");
            }
            let asks_for_tls = variable("CONSUL_HTTP_SSL")
                .is_some_and(|value| matches!(&*value.to_ascii_lowercase(), "1" | "t" | "true"));
            if asks_for_tls && !url.contains("://") {
                url = format!("https://{url}");
            }
            ca = ca.or_else(|| path("CONSUL_CAPATH"));
        } else if let (Some(name), Some(password)) = (&mut self.old_user, variable("ETCDCTL_PASSWORD"))
            && !name.contains(':')
        {
            *name = format!("{name}:{password}");
        }
        // Certificates in variables switch etcd's command line to TLS, but not Consul's.
        let has_option = self.old_ca_file.is_some() || self.old_client_cert.is_some();
        let has_tls = match url.split_once("://") {
            Some((scheme, _)) => scheme.eq_ignore_ascii_case("https"),
            None => kind == OldKind::Etcd || has_option,
        };
        if has_tls {
            self.old_ca_file = self.old_ca_file.take().or(ca);
            if self.old_client_cert.is_none() {
                self.old_client_cert = path(certificate);
                self.old_client_key = path(key);
            }
        }
        if self.old_client_cert.is_some() != self.old_client_key.is_some() {
            return Err(Failure::Usage(format!("set both {certificate} and {key}, or neither")));
        }
        Ok(url)
    }
}

fn is_remote_without_scheme(address: &str) -> bool {
    let at = address.parse::<HostPort>().or_else(|_| format!("{address}:1").parse());
    !address.contains("://") && !at.is_ok_and(|at| at.is_loopback())
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    spine_file::read(path, DOCUMENT_BYTES_MAX)
        .map_err(|error| Failure::Usage(format!("can't read {}: {error}", path.display())))
}

/// Reads a file, or all files of a directory.
fn read_certificates(path: &Path) -> Result<Vec<u8>, Failure> {
    let Ok(entries) = std::fs::read_dir(path) else {
        return read(path);
    };
    let files = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
    Ok(files.map(|file| read(&file)).collect::<Result<Vec<_>, _>>()?.join(&b'\n'))
}

/// Reads a token. An empty file is an error, because the mirror would run without one.
fn read_token(path: &Path) -> Result<String, Failure> {
    let token = String::from_utf8_lossy(&read(path)?).trim().to_owned();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure::Usage(format!("{} must contain one token and nothing else", path.display())));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes the options from `NAME=VALUE …`, and shows those that are set.
    fn completed(
        mut options: OldOptions,
        kind: OldKind,
        url: Option<&str>,
        variables: &str,
    ) -> Option<String> {
        let variable = |name: &str| {
            let mut pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
            pairs.find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
        };
        let url = options.complete(kind, url.map(str::to_owned), variable).ok()?;
        let files =
            [options.old_token_file, options.old_ca_file, options.old_client_cert, options.old_client_key];
        let mut words = vec![url];
        words.extend(options.old_user);
        words.extend(files.iter().flatten().map(|file| file.display().to_string()));
        Some(words.join(" "))
    }

    #[test]
    fn consuls_variables_count_as_for_its_own_command_line() {
        let all = "CONSUL_HTTP_ADDR=a CONSUL_HTTP_TOKEN_FILE=token CONSUL_CACERT=ca CONSUL_CLIENT_CERT=cert CONSUL_CLIENT_KEY=key \
                   ETCDCTL_CACERT=other";
        for (url, variables, expected) in [
            (None, all, Some("a token")),
            (Some("https://b"), all, Some("https://b token ca cert key")),
            (Some("b"), "CONSUL_HTTP_SSL=true CONSUL_CAPATH=cas", Some("https://b cas")),
            (Some("https://b"), "CONSUL_CLIENT_CERT=cert", None),
            (None, "ETCDCTL_ENDPOINTS=a", None),
        ] {
            let seen = completed(OldOptions::default(), OldKind::Consul, url, variables);
            assert_eq!(seen.as_deref(), expected, "{variables}");
        }
    }

    #[test]
    fn etcds_variables_count_as_for_its_own_command_line() {
        let all = "ETCDCTL_ENDPOINTS=a:1,b:2 ETCDCTL_PASSWORD=pw ETCDCTL_CACERT=ca ETCDCTL_CERT=cert ETCDCTL_KEY=key";
        for (url, user, expected) in
            [(None, "me", "a:1 me:pw ca cert key"), (Some("http://c"), "me:own", "http://c me:own")]
        {
            let options = OldOptions { old_user: Some(user.into()), ..OldOptions::default() };
            assert_eq!(completed(options, OldKind::Etcd, url, all).unwrap(), expected);
        }
    }
}
