//! Keys and secrets of the program: reads them, and follows their changes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt,
    time::Duration,
};

use bytes::Bytes;
use futures::future::try_join_all;
use spine_client::{Client, Error, Topic, WatchRequest};
use spine_core::Index;
use tokio::{sync::watch, time::sleep};

use super::{Log, RETRY_AFTER, Run};
use crate::exit::Failure;

/// Time for which several values must stay the same. Those that are written together are then applied together.
const STEADY_FOR: Duration = Duration::from_millis(200);
/// Greatest number of such waits.
const READS_AGAIN_MAX: usize = 5;
/// Length from which a word of a secret is hidden by itself.
const HIDDEN_WORD_BYTES_MIN: usize = 4;

/// Key or secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Key(String),
    Secret(String),
}

/// Variable or file, with the source of its value.
#[derive(Clone, Debug)]
pub(super) struct Binding {
    pub(super) name: String,
    pub(super) source: Source,
}

impl Binding {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let form = "write NAME=key:KEY or NAME=secret:NAME";
        let (name, source) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or(form)?;
        let source = match source.split_once(':').filter(|(_, name)| !name.is_empty()) {
            Some(("key", key)) => Source::Key(key.to_owned()),
            Some(("secret", secret)) => Source::Secret(secret.to_owned()),
            _ => return Err(form),
        };
        Ok(Self { name: name.to_owned(), source })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "key {key:?}"),
            Self::Secret(name) => write!(f, "secret {name:?}"),
        }
    }
}

/// Values of all sources. They have no `Debug` output.
#[derive(Clone, Default)]
pub(super) struct Values(BTreeMap<Source, Value>);

#[derive(Clone)]
struct Value {
    bytes: Bytes,
    /// Index at which it was written.
    index: Index,
}

impl Values {
    /// Index at which the newest one was written. It names the whole set.
    pub(super) fn index(&self) -> Index {
        self.0.values().map(|value| value.index).max().unwrap_or_default()
    }

    pub(super) fn of(&self, binding: &Binding) -> &[u8] {
        &self.0[&binding.source].bytes
    }

    /// True if one of these variables or files has other content with the other values.
    pub(super) fn differ(&self, other: &Self, bindings: &[Binding]) -> bool {
        bindings.iter().any(|binding| self.of(binding) != other.of(binding))
    }

    /// True if only the indexes differ.
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        self.0.values().map(|value| &value.bytes).eq(other.0.values().map(|value| &value.bytes))
    }

    /// These values, replaced by those that the others have.
    pub(super) fn with(&self, other: &Self) -> Self {
        Self(self.0.iter().chain(&other.0).map(|(source, value)| (source.clone(), value.clone())).collect())
    }

    /// The secrets alone.
    pub(super) fn secrets(&self) -> Self {
        let mut secrets = self.clone();
        secrets.0.retain(|source, _| matches!(source, Source::Secret(_)));
        secrets
    }

    /// Hides the secrets in the output of a command. A parser may quote a line or a word of one.
    pub(super) fn redact(&self, output: &[u8]) -> String {
        let secrets = self.0.iter().filter(|(source, _)| matches!(source, Source::Secret(_)));
        let secrets: Vec<_> = secrets.map(|(_, secret)| String::from_utf8_lossy(&secret.bytes)).collect();
        let lines =
            secrets.iter().flat_map(|secret| secret.lines()).map(str::trim).filter(|line| !line.is_empty());
        let words = lines.clone().flat_map(|line| line.split(|letter: char| !letter.is_alphanumeric()));
        let mut parts: Vec<_> =
            lines.chain(words.filter(|word| word.len() >= HIDDEN_WORD_BYTES_MIN)).collect();
        parts.sort_by_key(|part| Reverse(part.len()));
        // No output has this character, so a later part can't match within a replacement.
        let output = String::from_utf8_lossy(output).replace('\0', "");
        parts.iter().fold(output, |output, part| output.replace(part, "\0")).replace('\0', crate::HIDDEN)
    }
}

/// Reads the values for the start. It waits for a server.
///
/// # Errors
/// A source is missing, may not be read, or can't be followed.
pub(super) async fn first(run: &Run, client: &Client, log: &Log<'_>) -> Result<Values, Failure> {
    let mut has_told = false;
    let values = loop {
        let reading = async {
            let values = read(run, client).await?;
            if run.has_values() {
                watch_of(run, client).start().await?;
            }
            Ok::<_, Error>(values)
        };
        match reading.await {
            Ok(values) => break values,
            Err(error) if !error.is_transient() => return Err(error.into()),
            Err(_) if has_told => {}
            Err(error) => {
                log.note(format_args!("waiting for a server, to read the program's values: {error}"));
            }
        }
        has_told = true;
        sleep(RETRY_AFTER).await;
    };
    let missing = sources(run).find(|source| !values.0.contains_key(source));
    let Some(missing) = missing else { return Ok(values) };
    let command = if matches!(missing, Source::Key(_)) { "kv" } else { "secret" };
    Err(Failure::NotFound(format!("there is no {missing}; store it with spine {command} put")))
}

/// Keeps `newest` equal to the sources that exist, as far as a server answers.
pub(super) async fn follow(
    run: &Run,
    client: &Client,
    newest: &watch::Sender<Values>,
    log: &Log<'_>,
) -> Infallible {
    if !run.has_values() {
        std::future::pending::<()>().await;
    }
    let mut has_warned = false;
    loop {
        let following = async {
            let mut changes = watch_of(run, client).start().await?;
            loop {
                let found = read(run, client).await?;
                if std::mem::take(&mut has_warned) {
                    log.note("following the values again");
                }
                for source in sources(run).filter(|source| !found.0.contains_key(source)) {
                    log.warn(format_args!("the {source} was deleted; the program keeps its value"));
                }
                newest.send_replace(found);
                while changes.next().await?.events.is_empty() {}
            }
        };
        let Err(error): Result<Infallible, Error> = following.await;
        if !matches!(error, Error::Compacted { .. }) && !std::mem::replace(&mut has_warned, true) {
            log.warn(format_args!("can't follow the values, so the program keeps its present ones: {error}"));
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Sources, each of them once.
pub(super) fn sources(run: &Run) -> impl Iterator<Item = &Source> {
    run.variables.iter().chain(&run.files).map(|binding| &binding.source).collect::<BTreeSet<_>>().into_iter()
}

fn watch_of(run: &Run, client: &Client) -> WatchRequest {
    let topics = sources(run).map(|source| match source {
        Source::Key(key) => Topic::key(key.clone()),
        Source::Secret(name) => Topic::Secret(name.clone()),
    });
    client.watch.topics(topics).all_keys()
}

/// Reads the sources that exist, as they all were at one moment, unless one never rests.
async fn read(run: &Run, client: &Client) -> Result<Values, Error> {
    let mut values = read_each(run, client).await?;
    for _ in (0..READS_AGAIN_MAX).filter(|_| sources(run).count() > 1) {
        sleep(STEADY_FOR).await;
        let before = std::mem::replace(&mut values, read_each(run, client).await?);
        if before.has_content_of(&values) {
            break;
        }
    }
    Ok(values)
}

async fn read_each(run: &Run, client: &Client) -> Result<Values, Error> {
    let reads: Vec<_> = sources(run).map(|source| read_one(source, client)).collect();
    Ok(Values(try_join_all(reads).await?.into_iter().flatten().collect()))
}

async fn read_one(source: &Source, client: &Client) -> Result<Option<(Source, Value)>, Error> {
    let found = match source {
        Source::Key(key) => client.kv.get(key.clone()).await?.map(|row| (row.value, row.modify_index)),
        Source::Secret(name) => {
            let found = client.secrets.get_with(name, None).await?;
            found.version.map(|version| (found.value, version.index))
        }
    };
    Ok(found.map(|(bytes, index)| (source.clone(), Value { bytes, index: Index(index) })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_and_each_word_of_a_secret_is_hidden() {
        let value = |text: &'static str| Value { bytes: text.into(), index: Index(1) };
        let sources = [Source::Key("conf".into()), Source::Secret("db".into())];
        let values =
            Values(sources.into_iter().zip([value("unknown"), value("hunter2 on;\n  den\n")]).collect());
        let shown = values.redact(b"unknown \"hunter2\" on line 1: hunter2 on; then den");
        assert_eq!(shown, "unknown \"<hidden>\" on line 1: <hidden> then <hidden>");
    }
}
