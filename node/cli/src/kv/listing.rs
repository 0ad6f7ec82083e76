//! Keys with a prefix at one revision, page by page.
//!
//! The first pages are read before anything is printed. So a short list is printed whole or not at all, and
//! is read again if its revision is compacted meanwhile. The rest of a long list is read while it is printed.

use indicatif::ProgressBar;
use spine_client::{Client, Error, KeyRange, proto as v1};
use spine_core::Key;

use crate::{
    Format, Streams,
    exit::Failure,
    limits::HELD_BYTES_MAX,
    print::{ListPrinter, Row},
    progress,
};

/// Attempts to read the first pages at one revision.
const ATTEMPTS: usize = 3;

/// List of keys whose first pages are in memory.
pub(super) struct Listing<'a> {
    client: &'a Client,
    keys_only: bool,
    /// First key after the prefix, if there is one.
    end: Option<Key>,
    revision: Option<u64>,
    held: Vec<Vec<v1::KeyValue>>,
    /// First key after the held pages. `None` if they are the whole list.
    rest: Option<Key>,
}

impl<'a> Listing<'a> {
    /// Reads the first pages.
    pub(super) async fn begin(
        client: &'a Client,
        streams: &mut Streams<'_>,
        prefix: String,
        keys_only: bool,
        revision: Option<u64>,
    ) -> Result<Self, Failure> {
        let counter = progress::counter(streams, "reading keys");
        for _ in 1..ATTEMPTS {
            match Self::first_pages(client, &prefix, keys_only, revision, &counter).await {
                Err(error) if is_revision_gone(&error) && revision.is_none() => {}
                listing => return Ok(listing?),
            }
        }
        Ok(Self::first_pages(client, &prefix, keys_only, revision, &counter).await?)
    }

    async fn first_pages(
        client: &'a Client,
        prefix: &str,
        keys_only: bool,
        revision: Option<u64>,
        counter: &ProgressBar,
    ) -> Result<Self, Error> {
        let range = spine_core::KeyRange::prefix(Key::from(prefix.to_owned()));
        let mut listing = Self { client, keys_only, end: range.end, revision, held: Vec::new(), rest: None };
        let mut page = listing.page(KeyRange::prefix(prefix)).await?;
        listing.revision = Some(page.revision);
        let mut bytes = 0;
        loop {
            bytes += page.kvs.iter().map(|kv| size_of_val(kv) + kv.key.len() + kv.value.len()).sum::<usize>();
            listing.held.push(page.kvs);
            match page.next {
                Some(start) if bytes < HELD_BYTES_MAX => {
                    counter.set_position(listing.held.iter().map(Vec::len).sum::<usize>() as u64);
                    page = listing.page_from(start).await?;
                }
                rest => return Ok(Self { rest, ..listing }),
            }
        }
    }

    /// Reads all keys with a prefix. Returns them with their revision.
    pub(super) async fn whole(
        client: &'a Client,
        streams: &mut Streams<'_>,
        prefix: &str,
        revision: Option<u64>,
    ) -> Result<(Vec<v1::KeyValue>, u64), Failure> {
        let listing = Self::begin(client, streams, prefix.to_owned(), false, revision).await?;
        let mut keys = Vec::new();
        let counter = listing.counter(streams, "reading keys", false);
        listing
            .each_page(&counter, |page| {
                keys.extend_from_slice(page);
                Ok(())
            })
            .await?;
        Ok((keys, listing.revision.unwrap_or_default()))
    }

    /// Keys of the first pages.
    pub(super) fn held(&self) -> impl Iterator<Item = &v1::KeyValue> {
        self.held.iter().flatten()
    }

    /// Prints the keys as rows.
    pub(super) async fn print<R: Row + From<v1::KeyValue>>(
        &self,
        streams: &mut Streams<'_>,
        format: Format,
    ) -> Result<(), Failure> {
        let rows = |page: &[v1::KeyValue]| page.iter().cloned().map(R::from).collect::<Vec<_>>();
        let mut printer = ListPrinter::new::<R>(streams, format);
        if format == Format::Table {
            let counter = self.counter(streams, "reading keys", false);
            self.each_page(&counter, |page| {
                printer.measure(&rows(page));
                Ok(())
            })
            .await?;
        }
        self.print_pages(streams, |streams, page| Ok(printer.print(streams, &rows(page))?)).await?;
        Ok(printer.finish(streams)?)
    }

    /// Calls `print` with each page, and warns if the list breaks off.
    pub(super) async fn print_pages(
        &self,
        streams: &mut Streams<'_>,
        mut print: impl FnMut(&mut Streams<'_>, &[v1::KeyValue]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // Rows on a terminal show the progress themselves.
        let counter = self.counter(streams, "printing keys", streams.terminal);
        let printed = self.each_page(&counter, |page| print(streams, page)).await;
        drop(counter);
        if self.rest.is_some() && printed.as_ref().is_err_and(|failure| failure.line().is_some()) {
            let _ = writeln!(streams.err, "warning: the output is incomplete");
        }
        printed
    }

    fn counter(&self, streams: &Streams<'_>, what: &'static str, is_hidden: bool) -> ProgressBar {
        if is_hidden || self.rest.is_none() {
            ProgressBar::hidden()
        } else {
            progress::counter(streams, what)
        }
    }

    async fn each_page(
        &self,
        counter: &ProgressBar,
        mut visit: impl FnMut(&[v1::KeyValue]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for page in &self.held {
            visit(page)?;
            counter.inc(page.len() as u64);
        }
        let mut next = self.rest.clone();
        while let Some(start) = next {
            let page = self.page_from(start).await.map_err(broken_off)?;
            visit(&page.kvs)?;
            counter.inc(page.kvs.len() as u64);
            next = page.next;
        }
        Ok(())
    }

    async fn page_from(&self, start: Key) -> Result<v1::ListResponse, Error> {
        self.page(KeyRange::Interval(start, self.end.clone())).await
    }

    async fn page(&self, range: KeyRange) -> Result<v1::ListResponse, Error> {
        let request = v1::ListRequest {
            range: Some(range.into()),
            keys_only: self.keys_only,
            revision: self.revision,
            ..v1::ListRequest::default()
        };
        self.client.kv.page(request).await
    }
}

/// True if the revision was compacted, or the server of a stale read lags behind it.
fn is_revision_gone(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal) if matches!(&*refusal.code, "compacted" | "future_revision"))
}

fn broken_off(error: Error) -> Failure {
    if !is_revision_gone(&error) {
        return error.into();
    }
    Failure::GuardFailed(format!(
        "the keys can't be read to the end at one revision: {error}; run the command again, or use spine \
         snapshot save"
    ))
}
