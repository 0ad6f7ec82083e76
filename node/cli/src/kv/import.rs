//! `spine kv import`: stores the keys of an export, one at a time.
//!
//! The input is read twice: first to validate all keys, then to write them. A pipe can't be read twice, so
//! the first reading copies it.

use std::{
    cell::Cell,
    fmt,
    fs::File,
    io::{self, BufReader, Cursor, Read, Seek, Write},
};

use bytes::Bytes;
use serde::{
    Deserializer,
    de::{self, SeqAccess, Visitor},
};
use spine_client::{
    Client, Compare, Error, Op,
    proto::{self as v1, compare::Operand},
};
use spine_file::Bounded;
use tempfile::SpooledTempFile;
use tokio::{sync::mpsc, task};

use super::transfer::{ExportedKey, ImportedKey, LeftOut};
use crate::{
    Streams,
    exit::Failure,
    limits::{HELD_BYTES_MAX, IMPORTED_KEY_BYTES_MAX, KEY_IMPORT_BYTES_MAX},
    progress,
};

/// Keys that are decoded while earlier ones are written.
const KEYS_AHEAD: usize = 16;

/// Input in which all keys are valid.
struct Validated {
    /// Name for messages.
    name: String,
    count: usize,
    /// The same input, from its beginning.
    source: Box<dyn Read + Send>,
}

/// Stores all keys of an export. `from` is `-` for the standard input, a file name, or the JSON text itself.
pub(super) async fn import(client: &Client, streams: &mut Streams<'_>, from: &str) -> Result<(), Failure> {
    let Validated { name, count, source } = validate(streams, from)?;
    let (sender, mut imported) = mpsc::channel(KEYS_AHEAD);
    let reading = task::spawn_blocking(move || {
        let stopped = |_| Failure::Other("the import has stopped".to_owned());
        each_key(&name, source, &mut |key| sender.blocking_send(key).map_err(stopped))
    });
    let bar = progress::steps(streams, "importing", count);
    let (mut done, mut left_out) = (0, LeftOut::default());
    while let Some(ImportedKey { request, is_locked }) = imported.recv().await {
        let key = request.key.clone();
        match if is_locked { Ok(false) } else { put_unless_held(client, request).await } {
            Ok(true) => done += 1,
            Ok(false) => left_out.add(&key),
            Err(error) => {
                drop(bar);
                let key = String::from_utf8_lossy(&key);
                writeln!(streams.err, "{done} of {count} keys are imported; {key:?} {}", fate(&error))?;
                return Err(error.into());
            }
        }
        bar.inc(1);
    }
    drop(bar);
    if let Err(failure) = reading.await.map_err(io::Error::other)? {
        writeln!(
            streams.err,
            "{done} of {count} keys are imported; the input can't be read as it was before"
        )?;
        return Err(failure);
    }
    let keys = if done == 1 { "key" } else { "keys" };
    writeln!(streams.out, "{done} {keys} imported")?;
    Ok(left_out.report(streams)?)
}

/// Stores a key, unless it is locked or leased: a put would detach it from its lease. Returns whether it is stored.
async fn put_unless_held(client: &Client, request: v1::PutRequest) -> Result<bool, Error> {
    let has_none = |operand| Compare::key(request.key.clone(), v1::Relation::Equal, operand);
    let txn = client
        .kv
        .txn()
        .when(has_none(Operand::Lease(Bytes::new())))
        .when(has_none(Operand::Lock(Bytes::new())));
    Ok(txn.then(Op::put_with(request)).commit().await?.held)
}

/// End of the sentence about a key whose write has brought this error.
fn fate(error: &Error) -> &'static str {
    if error.is_not_applied() { "is not" } else { "may or may not be" }
}

fn validate(streams: &mut Streams<'_>, from: &str) -> Result<Validated, Failure> {
    let is_text = from.trim_start_matches('\u{feff}').trim_start().starts_with('[');
    // `@` is Consul's syntax for a file name.
    let name = if is_text || from == "-" { "the input" } else { from.strip_prefix('@').unwrap_or(from) };
    let failed = |error| unreadable(name, &error);
    let counter = progress::counter(streams, "validating keys");
    let mut count = 0;
    let mut read = |source: &mut dyn Read| {
        each_key(name, source, &mut |_| {
            count += 1;
            counter.inc(1);
            Ok(())
        })
    };
    let mut read_pipe = |pipe: &mut dyn Read| {
        let mut copying = Copying { pipe, copy: SpooledTempFile::new(HELD_BYTES_MAX) };
        read(&mut copying)?;
        copying.copy.rewind().map_err(failed)?;
        Ok::<_, Failure>(Box::new(copying.copy))
    };
    let source: Box<dyn Read + Send> = if is_text {
        read(&mut from.as_bytes())?;
        Box::new(Cursor::new(from.to_owned()))
    } else if from == "-" {
        read_pipe(streams.input)?
    } else {
        let mut file: File = spine_file::open(name, KEY_IMPORT_BYTES_MAX).map_err(failed)?.into_inner();
        if file.metadata().map_err(failed)?.is_file() {
            read(&mut file)?;
            file.rewind().map_err(failed)?;
            Box::new(file)
        } else {
            read_pipe(&mut file)?
        }
    };
    Ok(Validated { name: name.to_owned(), count, source })
}

/// Function that gets each valid key of an export.
type OnKey<'a> = &'a mut dyn FnMut(ImportedKey) -> Result<(), Failure>;

fn each_key(name: &str, source: impl Read, on_key: OnKey<'_>) -> Result<(), Failure> {
    let text = spine_file::decoding(Bounded::new(source, KEY_IMPORT_BYTES_MAX));
    let (key_bytes, mut failure) = (Cell::new(0), None);
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(KeyText { text, bytes: &key_bytes }));
    let keys = Keys { on_key, key_bytes: &key_bytes, failure: &mut failure };
    json.deserialize_seq(keys).and_then(|()| json.end()).map_err(|error| match failure {
        Some(failure) => failure,
        None if error.is_io() => unreadable(name, &error.into()),
        None => Failure::Other(format!("{name} is no export of keys: {error}; see spine kv export")),
    })
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::Other(format!("can't read {name}: {error}"))
}

/// Visitor of the list of keys, which keeps none of them.
struct Keys<'a> {
    on_key: OnKey<'a>,
    key_bytes: &'a Cell<u64>,
    /// Reason for which the visitor has stopped. Serde's error could carry only its text.
    failure: &'a mut Option<Failure>,
}

impl<'de> Visitor<'de> for Keys<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut keys: A) -> Result<(), A::Error> {
        while let Some(key) = keys.next_element::<ExportedKey>()? {
            self.key_bytes.set(0);
            if let Err(failure) = key.decode().and_then(&mut *self.on_key) {
                *self.failure = Some(failure);
                return Err(de::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}

/// Reader that bounds the text of each key, because serde would collect a string of any length.
struct KeyText<'a, R> {
    text: R,
    /// Bytes since the end of the last key.
    bytes: &'a Cell<u64>,
}

impl<R: Read> Read for KeyText<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes.get() > IMPORTED_KEY_BYTES_MAX {
            return Err(spine_file::too_large("one of its entries is", IMPORTED_KEY_BYTES_MAX));
        }
        let count = self.text.read(buffer)?;
        self.bytes.set(self.bytes.get() + count as u64);
        Ok(count)
    }
}

/// Reader that keeps a copy: a short one in memory, a long one in a temporary file without a name.
struct Copying<'a> {
    pipe: &'a mut dyn Read,
    copy: SpooledTempFile,
}

impl Read for Copying<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.pipe.read(buffer)?;
        self.copy.write_all(&buffer[..count]).map_err(|error| {
            io::Error::other(format!(
                "a copy is needed until all keys are validated, and {} can't take it: {}; name a regular \
                 file, or set TMPDIR",
                std::env::temp_dir().display(),
                error.kind()
            ))
        })?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_an_unknown_outcome_may_be_imported() {
        assert_eq!(fate(&Error::Unknown("no response".into())), "may or may not be");
        assert_eq!(fate(&Error::NoLeader), "is not");
    }
}
