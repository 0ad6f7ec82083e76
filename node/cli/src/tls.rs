//! `spine tls`, and its command `init`: it makes a certificate authority for development, and certificates
//! for servers and clients.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use rustls::pki_types::ServerName;
use serde::Serialize;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_replica::{
    tls::server_name,
    world::clock::{Clock, OsClock},
};
use spine_server::{
    config::defaults,
    tls_authority::{Authority, IssuedCertificate},
};

use super::{
    Connection, Printing, Streams, cluster_ca,
    exit::Failure,
    print::{self, Row},
};

/// Addresses that a certificate of a server has besides its own, so that programs on its machine can use it.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Show or rotate the CA of the cluster, or make certificates for development
#[derive(Args, Debug)]
pub struct Tls {
    #[command(subcommand)]
    command: TlsCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum TlsCommand {
    /// Show the CA that certifies the cluster's servers and hosts. `spine ca` shows that of the mesh
    Status,
    /// Replace that CA. Servers and hosts get new certificates by themselves
    Rotate,
    /// Make a CA for development, and certificates for servers and clients. If the directory holds a CA
    /// already, it signs further certificates
    Init(Init),
}

#[derive(Args, Debug)]
struct Init {
    /// Directory for the files. Private keys get the mode 0600
    #[arg(long, default_value = "tls", value_name = "DIR")]
    dir: PathBuf,
    /// Datacenter of the servers. Their certificates carry the name server.DATACENTER.spine
    #[arg(long, env = "SPINE_DATACENTER", default_value = defaults::DATACENTER, value_name = "NAME")]
    datacenter: String,
    /// Host names or addresses at which clients reach the servers. Each server gets its own certificate
    /// [default with a new CA: one certificate for servers on this machine]
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    server: Vec<String>,
    /// Names of clients. Each gets its own certificate [default with a new CA: client]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    client: Vec<String>,
    /// Days for which the certificates are valid. The CA is valid for ten years
    #[arg(long, default_value_t = 365, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// A file that was made.
#[derive(Serialize)]
struct MadeFile {
    file: String,
    content: String,
    #[serde(skip)]
    text: String,
    #[serde(skip)]
    is_secret: bool,
}

impl Row for MadeFile {
    const HEADER: &'static [&'static str] = &["FILE", "CONTENT"];

    fn cells(&self) -> Vec<String> {
        vec![self.file.clone(), self.content.clone()]
    }
}

impl Tls {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let Self { command, connection, printing: Printing { output } } = self;
        match command {
            TlsCommand::Status => {
                cluster_ca::status(&connection.client(streams).await?, output, streams).await
            }
            TlsCommand::Rotate => {
                cluster_ca::rotate(&connection.client(streams).await?, output, streams).await
            }
            TlsCommand::Init(init) => {
                let files = init.make()?;
                init.write(&files)?;
                Ok(print::rows(streams, output, &files)?)
            }
        }
    }
}

impl Init {
    /// Makes the certificates. Nothing is written yet.
    fn make(&self) -> Result<Vec<MadeFile>, Failure> {
        let now = OsClock.wall();
        let key = self.dir.join("ca.key");
        let (is_new, authority) = match spine_file::read_text(&key, SMALL_FILE_BYTES_MAX) {
            Ok(text) => {
                let authority = Authority::read(&text, now);
                let unusable = |_| Failure::Other(format!("{} holds no private key of a CA", key.display()));
                (false, authority.map_err(unusable)?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (true, Authority::create(now).map_err(|error| failed(&error))?)
            }
            Err(error) => return Err(Failure::Other(format!("can't read {}: {error}", key.display()))),
        };
        let mut files = Vec::new();
        if is_new {
            files.extend(self.pair("ca", "CA", authority.own().map_err(|error| failed(&error))?));
        }
        let name = server_name(&self.datacenter);
        for (file, hosts, content) in self.servers(is_new) {
            for host in [&name].into_iter().chain(&hosts) {
                ServerName::try_from(host.as_str()).map_err(|_| {
                    Failure::Other(format!(
                        "{host:?} is neither a host name nor an address (--server, --datacenter)"
                    ))
                })?;
            }
            let issued = authority.server(&name, &hosts, self.days).map_err(|error| failed(&error))?;
            files.extend(self.pair(&file, &content, issued));
        }
        for client in self.clients(is_new) {
            let issued = authority.client(&client, self.days).map_err(|error| failed(&error))?;
            files.extend(self.pair(&client, &format!("client {client}"), issued));
        }
        if files.is_empty() {
            return Err(Failure::GuardFailed(format!(
                "{} holds a CA already; name what it has to sign: --server HOST, --client NAME",
                self.dir.display()
            )));
        }
        Ok(files)
    }

    /// File name, host names and description of each server.
    fn servers(&self, is_new: bool) -> Vec<(String, Vec<String>, String)> {
        let local = LOOPBACK.map(str::to_owned).to_vec();
        if self.server.is_empty() && is_new {
            return vec![("server".to_owned(), local, "servers on this machine".to_owned())];
        }
        let named = self.server.iter().map(|host| {
            let others = local.iter().filter(|other| *other != host);
            let hosts = [host].into_iter().chain(others).cloned().collect();
            (host.clone(), hosts, format!("server {host}"))
        });
        named.collect()
    }

    fn clients(&self, is_new: bool) -> Vec<String> {
        if self.client.is_empty() && is_new {
            return vec!["client".to_owned()];
        }
        self.client.clone()
    }

    fn pair(&self, name: &str, whose: &str, issued: IssuedCertificate) -> [MadeFile; 2] {
        let file = |ending: &str| self.dir.join(format!("{name}.{ending}")).display().to_string();
        [
            MadeFile {
                file: file("pem"),
                content: format!("certificate: {whose}"),
                text: issued.certificate,
                is_secret: false,
            },
            MadeFile {
                file: file("key"),
                content: format!("private key: {whose}"),
                text: issued.key,
                is_secret: true,
            },
        ]
    }

    /// Writes the files. None may exist, so that no key that is in use is lost.
    fn write(&self, files: &[MadeFile]) -> Result<(), Failure> {
        if let Some(existing) = files.iter().find(|made| Path::new(&made.file).exists()) {
            return Err(Failure::GuardFailed(format!(
                "{} exists: move it away to replace it, or use another directory (--dir)",
                existing.file
            )));
        }
        fs::create_dir_all(&self.dir)?;
        for made in files {
            let written = write_new(&made.file, &made.text, if made.is_secret { 0o600 } else { 0o644 });
            written.map_err(|error| Failure::Other(format!("can't write {}: {error}", made.file)))?;
        }
        Ok(())
    }
}

fn failed(error: &rcgen::Error) -> Failure {
    Failure::Other(format!("can't make a certificate: {error}"))
}

#[expect(clippy::disallowed_methods, reason = "a file of the user's, not of the node's")]
fn write_new(path: &str, text: &str, mode: u32) -> io::Result<()> {
    let mut file = fs::File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
