//! Writes and reads of secrets, while the nemesis replaces the sealing key again and again. At the end every
//! acknowledged version is read through every server, and all files of the run are searched for the values.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::{process::Command, task::JoinSet};

use super::{Context, Worker, set};
use crate::{
    client::{RecordingClient, text},
    history::{Call, Observation, Response, SecretAction, Workload},
};

const CLIENTS: u32 = 6;
/// Writes to one secret: as many versions as stay readable.
const VERSIONS: u64 = 10;
/// Beginning of each name. Names are stored in plain text, so a search that works finds it.
const NAMES: &str = "name-of-a-secret/";
/// Beginning of each value. The length is a multiple of 3, so that their base64 has a fixed beginning too.
const MARKER: &str = "value-of-a-secret-";
/// Attempts for a search. It fails if a server removes a file meanwhile.
const SEARCHES: u32 = 5;

/// Writes so far.
#[derive(Debug, Default)]
pub(super) struct Versions {
    begun: AtomicU64,
    /// Names and numbers of the acknowledged versions.
    acknowledged: Mutex<Vec<(String, u64)>>,
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) -> Arc<Versions> {
    let versions = Arc::new(Versions::default());
    for client in 0..CLIENTS {
        workers.spawn(work(Worker::new(context, Workload::Secrets, client.into()), Arc::clone(&versions)));
    }
    versions
}

fn name_of(write: u64) -> String {
    format!("{NAMES}{}", write / VERSIONS)
}

async fn work(mut worker: Worker, versions: Arc<Versions>) {
    let context = worker.context.clone();
    while context.pace(&mut worker.rng, CLIENTS).await {
        let (dialect, rng) = (worker.any_dialect(), &mut worker.rng);
        let (name, action) = if rng.random_bool(0.2) {
            let write = versions.begun.fetch_add(1, Ordering::Relaxed);
            (name_of(write), SecretAction::Put(format!("{MARKER}{write}")))
        } else {
            // Older secrets are encrypted with older data keys.
            let newest = versions.begun.load(Ordering::Relaxed);
            let write = if rng.random_bool(0.5) { newest } else { rng.random_range(0..=newest) };
            let version = rng.random_bool(0.4).then(|| rng.random_range(1..=VERSIONS));
            (name_of(write), SecretAction::Get { version, stale: rng.random_bool(0.3), last: false })
        };
        let response = worker.call(dialect, Call::Secret { name: name.clone(), action }).await;
        if let Some(Response::Written { index: Some(version), .. }) = response {
            versions.acknowledged.lock().push((name, version));
        }
    }
}

pub(super) async fn finish(context: &Context, versions: &Versions) {
    let mut readers = JoinSet::new();
    for node in context.clients() {
        let (context, acknowledged) = (context.clone(), versions.acknowledged.lock().clone());
        readers.spawn(async move {
            let mut client = RecordingClient::new(&context.recorder, Workload::Secrets);
            for (turn, (name, version)) in acknowledged.into_iter().enumerate() {
                let action = SecretAction::Get { version: Some(version), stale: false, last: true };
                let call = Call::Secret { name, action };
                if !set::read_until_answered(&mut client, &node, context.dialect_in_turn(turn), &call).await {
                    return;
                }
            }
        });
    }
    readers.join_all().await;
    let values = files_with(&context.directory, &[MARKER, &BASE64_STANDARD.encode(MARKER)]).await;
    if let Some((values, names)) = values.zip(files_with(&context.directory, &[NAMES]).await) {
        context.recorder.saw(Workload::Secrets, "", Observation::Searched { values, names });
    }
}

/// Returns the files of a run that contain one of these texts. `grep` skips the zeros of a log's reserved
/// space, and the holes in the image of a disk, in which it also finds removed files.
async fn files_with(directory: &Path, texts: &[&str]) -> Option<Vec<String>> {
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--files-with-matches", "--fixed-strings", "--exclude=history.jsonl"]);
    grep.arg(texts.join("\n")).current_dir(directory).env("LC_ALL", "C");
    for _ in 0..SEARCHES {
        let output = grep.output().await.ok()?;
        if matches!(output.status.code(), Some(0 | 1)) {
            return Some(text(&output.stdout).lines().map(str::to_owned).collect());
        }
    }
    None
}
