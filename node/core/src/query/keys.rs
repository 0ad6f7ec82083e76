//! Queries on keys.

use std::sync::Arc;

use bytes::Bytes;

use super::{Answer, LARGE_ROWS, Query, has_long_values};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::Topic,
    id::{Key, Revision},
    kv::{KeyListing, KeyRange, KvRow, Page},
    outcome::Rejection,
    state::State,
};

/// One key.
#[derive(Clone, Debug)]
pub struct GetKey(pub Key);

impl Query for GetKey {
    type Value = Option<Arc<KvRow>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let interest = vec![Topic::Keys(KeyRange::one(self.0.clone()))];
        Answer::new(state, interest, state.kv().get(&self.0))
    }

    fn is_large(&self, state: &State) -> bool {
        has_long_values(state.kv().record(&self.0))
    }

    fn restrict(&self, row: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::one(Access::Read, Resource::Key, self.0.clone()))?;
        Ok(row)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::of_key(&self.0)
    }
}

/// Versions of a key that aren't compacted, the newest first. `None` is a deletion.
#[derive(Clone, Debug)]
pub struct KeyHistory(pub Key);

impl Query for KeyHistory {
    type Value = Vec<(Revision, Option<Arc<KvRow>>)>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let interest = vec![Topic::Keys(KeyRange::one(self.0.clone()))];
        Answer::new(state, interest, state.kv().history_of(&self.0))
    }

    fn restrict(&self, versions: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::one(Access::Read, Resource::Key, self.0.clone()))?;
        Ok(versions)
    }
}

/// Keys of an interval with their rows, in byte order.
#[derive(Clone, Debug)]
pub struct ListKeys {
    /// Interval of keys.
    pub range: KeyRange,
    /// Greatest number of keys in the answer. `None` gives all.
    pub limit: Option<usize>,
}

impl Query for ListKeys {
    type Value = Page;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(state.kv().list(&self.range, self.limit))
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Keys(self.range.clone())], ())
    }

    fn is_large(&self, state: &State) -> bool {
        let first = self.limit.unwrap_or(usize::MAX).min(LARGE_ROWS + 1);
        let rows = || state.kv().records(&self.range).take(first);
        rows().count() > LARGE_ROWS || has_long_values(rows())
    }

    fn restrict(&self, page: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        if self.limit.is_some() {
            reader.require(Need::keys(Access::Read, &self.range))?;
            return Ok(page);
        }
        readable(page, &self.range, reader)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::of_keys(&self.range)
    }
}

/// Keys of an interval as they were at a revision.
#[derive(Clone, Debug)]
pub struct ListKeysAt {
    /// Interval of keys.
    pub range: KeyRange,
    /// Revision to read at.
    pub revision: Revision,
    /// Greatest number of keys in the answer. `None` gives all.
    pub limit: Option<usize>,
}

impl Query for ListKeysAt {
    type Value = Result<Page, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let page = state.kv().list_at(&self.range, self.revision, self.limit);
        Answer::new(state, vec![Topic::Keys(self.range.clone())], page)
    }

    fn restrict(&self, page: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        if self.limit.is_some() {
            reader.require(Need::keys(Access::Read, &self.range))?;
            return Ok(page);
        }
        match page {
            Ok(page) => readable(page, &self.range, reader).map(Ok),
            Err(rejection) => Ok(Err(rejection)),
        }
    }
}

/// First keys of an interval as they were at a revision. The remaining keys are neither read nor counted.
#[derive(Clone, Debug)]
pub struct FirstKeysAt {
    /// Interval of keys.
    pub range: KeyRange,
    /// Revision to read at.
    pub revision: Revision,
    /// Greatest number of keys in the answer.
    pub limit: usize,
}

impl Query for FirstKeysAt {
    type Value = Result<Vec<(Key, Arc<KvRow>)>, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let rows = state.kv().first_at(&self.range, self.revision, self.limit);
        Answer::new(state, vec![Topic::Keys(self.range.clone())], rows)
    }

    fn restrict(&self, rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::keys(Access::Read, &self.range))?;
        Ok(rows)
    }
}

/// Number of keys in an interval.
#[derive(Clone, Debug)]
pub struct CountKeys(pub KeyRange);

impl Query for CountKeys {
    type Value = u64;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::Keys(self.0.clone())], state.kv().count(&self.0))
    }

    fn restrict(&self, count: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::keys(Access::Read, &self.0))?;
        Ok(count)
    }
}

/// Names of the keys with a prefix. With a separator, each name is cut after the first separator after the
/// prefix, and listed once.
#[derive(Clone, Debug)]
pub struct KeyNames {
    /// Prefix of the keys.
    pub prefix: Key,
    /// Separator. `None` gives the full names.
    pub separator: Option<Bytes>,
}

impl Query for KeyNames {
    type Value = Vec<Key>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let names = state.kv().names(&self.prefix, self.separator.as_deref());
        self.head(state).with(names)
    }

    fn head(&self, state: &State) -> Answer<()> {
        let range = KeyRange::prefix(self.prefix.clone());
        Answer::new(state, vec![Topic::Keys(range)], ())
    }

    fn is_large(&self, state: &State) -> bool {
        let range = KeyRange::prefix(self.prefix.clone());
        state.kv().count(&range) > LARGE_ROWS as u64
    }

    fn restrict(&self, mut names: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        names.retain(|name| reader.sees(reader.may_read_key(name)));
        if names.is_empty() {
            reader.check_empty_list(&KeyRange::prefix(self.prefix.clone()))?;
        }
        Ok(names)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::of_keys(&KeyRange::prefix(self.prefix.clone()))
    }
}

/// Like [`KeyNames`], with the rows, which are read while they are sent. A reader also sees the folders that lead
/// to a key which it may read, as in Consul.
#[derive(Clone, Debug)]
pub struct KeysAndFolders(pub KeyNames);

impl Query for KeysAndFolders {
    type Value = KeyListing;

    fn ask(&self, state: &State) -> Answer<KeyListing> {
        self.head(state).with(state.kv().listing(&self.0.prefix, self.0.separator.clone()))
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.0.head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        ListKeys { range: KeyRange::prefix(self.0.prefix.clone()), limit: None }.is_large(state)
    }

    fn restrict(&self, mut listing: KeyListing, reader: &Reader<'_>) -> Result<KeyListing, Need> {
        listing.retain(|key| reader.may_read_key(key), |is_readable| reader.sees(is_readable));
        if listing.is_empty() {
            reader.check_empty_list(&KeyRange::prefix(self.0.prefix.clone()))?;
        }
        Ok(listing)
    }

    fn secrecy(&self) -> Secrecy {
        self.0.secrecy()
    }
}

/// Complete list without the keys that a reader may not read. Its count doesn't tell how many these are.
fn readable(mut page: Page, range: &KeyRange, reader: &Reader<'_>) -> Result<Page, Need> {
    page.rows.retain(|(key, _)| reader.sees(reader.may_read_key(key)));
    if page.rows.is_empty() {
        reader.check_empty_list(range)?;
    }
    page.count = page.rows.len() as u64;
    Ok(page)
}
