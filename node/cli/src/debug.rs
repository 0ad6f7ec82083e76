//! `spine debug`: collects data for a bug report in a file that can be given to strangers.
//!
//! `Debug` lists the content. No server puts a key, a value, a path or a credential into its response
//! ([`Admin.Debug`](spine_client::proto)), and there is no other source. The size is limited by
//! [`PART_BYTES_MAX`], and the time for each server by `--timeout`.

use std::{
    fmt::Write as _,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::Args;
use flate2::{Compression, write::GzEncoder};
use futures::future::join_all;
use serde_json::json;
use spine_client::{Client, Error, proto as v1};
use spine_replica::world::clock::{Clock, OsClock};

use super::{
    BINARY_OUTPUT, Connection, Streams,
    doctor::{self, ClusterFacts, ServerFacts},
    exit::Failure,
    rows::MemberRow,
};

/// Size limit of a file in the bundle, in bytes. A longer one is cut.
const PART_BYTES_MAX: usize = 4 << 20;
/// Limit of servers in a bundle. No cluster has more.
const SERVERS_MAX: usize = 64;

/// Collect data for a bug report in a file: the members, the findings of `spine doctor`, and for each server
/// its metrics, configuration, newest log lines, threads and the number of rows in its tables. It contains no
/// keys, values, paths or credentials.
#[derive(Args, Debug)]
pub struct Debug {
    /// File to create; it must not exist. - writes to the standard output
    #[arg(short, long, default_value = "spine-debug.tar.gz", value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    connection: Connection,
}

impl Debug {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let is_output = self.file == Path::new("-");
        if is_output && streams.terminal {
            return Err(Failure::Other(BINARY_OUTPUT.into()));
        }
        if !is_output && self.file.exists() {
            let problem = format!("{} already exists; choose another --file", self.file.display());
            return Err(Failure::Other(problem));
        }
        let client = self.connection.clone().consistent().client(streams).await?;
        let facts = doctor::gather_with(&client, &self.connection).await?;
        let asked = facts.servers.iter().take(SERVERS_MAX).map(|server| self.ask(&client, server));
        let responses = join_all(asked).await;
        let parts = parts(&facts, &responses)?;
        let bytes = pack(&parts)?;
        let messages: &mut dyn Write = if is_output {
            streams.out.write_all(&bytes)?;
            &mut *streams.err
        } else {
            write_new(&self.file, &bytes)?;
            &mut *streams.out
        };
        writeln!(
            messages,
            "{}: {} files of {} servers, {} bytes; review it before you share it",
            self.file.display(),
            parts.len(),
            responses.len(),
            bytes.len()
        )?;
        let without_log = responses.iter().flatten().filter(|response| response.log_left_out);
        let names: Vec<_> = without_log.map(|response| folder(&response.name)).collect();
        if !names.is_empty() {
            writeln!(
                streams.err,
                "warning: the log of {} is left out; to include it, use a credential that may read `operator`",
                names.join(", ")
            )?;
        }
        Ok(())
    }

    async fn ask(&self, client: &Client, server: &ServerFacts) -> Result<v1::DebugResponse, Error> {
        // A server that couldn't be asked before isn't asked again.
        server.answer.as_ref().map_err(Clone::clone)?;
        self.connection.member(client, &server.member.name, &server.address).debug().await
    }
}

/// A file in the bundle.
struct BundleFile {
    name: String,
    text: String,
}

impl BundleFile {
    fn new(name: impl Into<String>, mut text: String) -> Self {
        let mut end = text.len().min(PART_BYTES_MAX);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
        Self { name: name.into(), text }
    }

    fn json(name: impl Into<String>, value: &impl serde::Serialize) -> Result<Self, Failure> {
        let text = serde_json::to_string_pretty(value).map_err(io::Error::from)?;
        Ok(Self::new(name, text + "\n"))
    }
}

fn parts(
    facts: &ClusterFacts,
    responses: &[Result<v1::DebugResponse, Error>],
) -> Result<Vec<BundleFile>, Failure> {
    let members = facts.servers.iter().map(|server| MemberRow::from(server.member.clone()));
    let mut parts = vec![
        BundleFile::json(
            "about.json",
            &json!({ "made_by": env!("CARGO_PKG_VERSION"), "at_unix_ms": OsClock.wall().0 }),
        )?,
        BundleFile::json("members.json", &members.collect::<Vec<_>>())?,
        BundleFile::json(
            "doctor.json",
            &Vec::from_iter(doctor::diagnose(facts).iter().map(doctor::FindingRow::from)),
        )?,
    ];
    for (server, response) in facts.servers.iter().zip(responses) {
        let directory = folder(&server.member.name);
        if let Ok(reached) = &server.answer {
            parts.push(BundleFile::new(
                format!("{directory}/diagnosis.txt"),
                format!("{:#?}\n", reached.answer),
            ));
        }
        match response {
            Ok(response) => server_files(&directory, response, &mut parts)?,
            Err(error) => {
                parts.push(BundleFile::new(format!("{directory}/not-asked.txt"), format!("{error}\n")));
            }
        }
    }
    Ok(parts)
}

fn server_files(
    directory: &str,
    response: &v1::DebugResponse,
    parts: &mut Vec<BundleFile>,
) -> Result<(), Failure> {
    let v1::DebugResponse { name: _, metrics, config, log, rows, threads, build, log_left_out: _ } = response;
    let mut lines = String::new();
    for line in log {
        let _ = writeln!(lines, "{line}");
    }
    parts.push(BundleFile::new(format!("{directory}/metrics.txt"), metrics.clone()));
    parts.push(BundleFile::new(format!("{directory}/log.txt"), lines));
    parts.push(BundleFile::json(format!("{directory}/config.json"), config)?);
    let summary = json!({ "rows": rows, "threads": threads, "build": build });
    parts.push(BundleFile::json(format!("{directory}/summary.json"), &summary)?);
    Ok(())
}

/// Name of a server's folder in the bundle.
fn folder(name: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    name.chars().map(|c| if plain(c) { c } else { '_' }).collect()
}

fn pack(parts: &[BundleFile]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for part in parts {
        let mut header = tar::Header::new_gnu();
        header.set_size(part.text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(OsClock.wall().0 / 1_000);
        let name = Path::new("spine-debug").join(&part.name);
        archive.append_data(&mut header, name, part.text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}

/// Creates a new file that only this user can read.
#[expect(clippy::disallowed_methods, reason = "a file of the user's, not of the node's")]
fn write_new(file: &Path, bytes: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(file)?;
    file.write_all(bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_bundle_unpacks_to_its_parts() {
        let parts =
            [BundleFile::new("a.txt", "one".to_owned()), BundleFile::new("n1/b.txt", "two".to_owned())];
        let bytes = pack(&parts).unwrap();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&bytes[..]));
        let unpacked = archive.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            (entry.path().unwrap().display().to_string(), text)
        });
        let unpacked: Vec<_> = unpacked.collect();
        let expected = [("spine-debug/a.txt", "one"), ("spine-debug/n1/b.txt", "two")];
        assert_eq!(unpacked, expected.map(|(name, text)| (name.to_owned(), text.to_owned())));
    }

    #[test]
    fn a_part_that_is_too_long_is_cut_between_characters() {
        let part = BundleFile::new("long", "ä".repeat(PART_BYTES_MAX));
        assert_eq!(part.text.len(), PART_BYTES_MAX);
        assert!(BundleFile::new("odd", "xä".repeat(PART_BYTES_MAX)).text.len() <= PART_BYTES_MAX);
    }

    #[test]
    fn a_server_name_cannot_change_the_path() {
        assert_eq!(folder("../n1"), "___n1");
        assert_eq!(folder("n-1_a.b"), "n-1_a_b");
    }
}
