//! Prepared queries: stored searches for healthy instances of a service. Clients execute them by id or by
//! name, through an API or as a DNS name.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{StoredRow, regex_cache::RegexCache, template::MatchedName};
use crate::{
    access::SecretHash,
    codec,
    id::{CheckId, Index, LeaseId},
    limits,
    outcome::Rejection,
    regex_bounds,
    table::Table,
    tagged::tagged_fields,
    time::Ttl,
    tree::Tree,
};

tagged_fields! {
    /// Prepared query.
    pub PreparedQuery encoded as PreparedQueryField {
        /// Id: a UUID in lower case.
        id: Arc<str> => Id,
        /// Name by which clients execute the query. It is unique without regard to case. Empty if there is
        /// none.
        name: Arc<str> => Name,
        /// Session with which the query ends.
        session: Option<LeaseId> => Session,
        /// Hash of the token with whose rights the query is executed. Without one, those of the client count.
        token: Option<SecretHash> => Token,
        /// Set if the query also answers to all names that begin with its own.
        template: Option<NameTemplate> => Template,
        /// Instances that the query finds.
        target: QueryTarget => Target,
        /// Time for which DNS clients may keep an answer.
        dns_ttl: Option<Ttl> => DnsTtl,
        /// The same time as the author wrote it. Clients compare it with what they sent.
        dns_ttl_text: Arc<str> => DnsTtlText,
    }
}

tagged_fields! {
    /// Behaviour of a query that answers to all names that begin with its own. The texts of its
    /// [`QueryTarget`] can refer to the name: `${name.full}`, `${name.prefix}`, `${name.suffix}` and
    /// `${match(N)}`.
    pub NameTemplate encoded as NameTemplateField {
        /// Regular expression for the name, whose groups are `match(N)`. Empty if there is none.
        regex: Arc<str> => Regex,
        /// True if tags that become empty are left out.
        removes_empty_tags: bool => RemovesEmptyTags,
    }
}

tagged_fields! {
    /// Instances that a query finds.
    pub QueryTarget encoded as QueryTargetField {
        /// Name of the service.
        service: Arc<str> => Service,
        /// Node whose instances come first. `_agent` is the server that is asked, `_ip` the node with the
        /// client's address.
        near: Arc<str> => Near,
        /// Tags that an instance has, or with an exclamation mark before them doesn't have.
        tags: Vec<Arc<str>> => Tags,
        /// Metadata that the node has.
        node_meta: BTreeMap<Arc<str>, Arc<str>> => NodeMeta,
        /// Metadata that the instance has.
        service_meta: BTreeMap<Arc<str>, Arc<str>> => ServiceMeta,
        /// True if instances in status warning are left out. Critical ones always are.
        only_passing: bool => OnlyPassing,
        /// Checks that don't count.
        ignored_checks: Vec<CheckId> => IgnoredChecks,
        /// Other data centres to ask. It is stored and returned, and has no effect.
        failover: QueryFailover => Failover,
    }
}

tagged_fields! {
    /// Other data centres that a query asks if this one has no instance.
    pub QueryFailover encoded as QueryFailoverField {
        /// Number of the nearest data centres to ask.
        nearest: u32 => Nearest,
        /// Data centres to ask, by name.
        datacenters: Vec<Arc<str>> => Datacenters,
        /// Data centres and peers to ask.
        targets: Vec<FailoverTarget> => Targets,
    }
}

/// Data centre or peer that a query asks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverTarget {
    /// Name of the data centre. Empty if it is a peer.
    pub datacenter: Arc<str>,
    /// Name of the peer. Empty if it is a data centre.
    pub peer: Arc<str>,
}

/// Create, replace or remove a prepared query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PreparedQueryUpdate {
    /// Create a query with a new id.
    Create(PreparedQuery),
    /// Replace a query.
    Replace(PreparedQuery),
    /// Remove a query, by id.
    Remove(Arc<str>),
    /// Replace a query if it last changed at this index. Since level 8.
    ReplaceAt(PreparedQuery, Index),
    /// Remove a query, by id, if it last changed at this index. Since level 8.
    RemoveAt(Arc<str>, Index),
}

impl PreparedQueryUpdate {
    /// Id of the query.
    pub fn id(&self) -> &Arc<str> {
        match self {
            Self::Create(PreparedQuery { id, .. })
            | Self::Replace(PreparedQuery { id, .. })
            | Self::ReplaceAt(PreparedQuery { id, .. }, _)
            | Self::RemoveAt(id, _)
            | Self::Remove(id) => id,
        }
    }

    /// Query to store. `None` if one is removed.
    pub fn query(&self) -> Option<&PreparedQuery> {
        match self {
            Self::Create(query) | Self::Replace(query) | Self::ReplaceAt(query, _) => Some(query),
            Self::Remove(_) | Self::RemoveAt(..) => None,
        }
    }
}

impl PreparedQuery {
    /// Name that a right to the query must cover. `None` for a query without a name, which belongs to
    /// everybody who knows its id.
    pub fn governed_name(&self) -> Option<&Arc<str>> {
        (!self.name.is_empty() || self.template.is_some()).then_some(&self.name)
    }

    /// Query for a name that it answers to, with all references replaced.
    #[must_use]
    pub fn resolved(&self, name: &str) -> Self {
        self.resolved_with(name, &RegexCache::default())
    }

    pub(crate) fn resolved_with(&self, name: &str, regexes: &RegexCache) -> Self {
        let Some(template) = &self.template else {
            return self.clone();
        };
        let matched = regexes.with(&template.regex, |regex| MatchedName::new(&self.name, name, regex));
        let mut resolved = self.clone();
        resolved.target = matched.expand_all(&self.target);
        if template.removes_empty_tags {
            resolved.target.tags.retain(|tag| !tag.trim().is_empty());
        }
        resolved
    }

    /// Validates a query, regardless of the state. The regular expression isn't compiled: releases may differ
    /// in what they accept. The author's server does that, see [`check_regex`](Self::check_regex).
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let size = codec::encoded_len(self);
        if size > limits::PREPARED_QUERY_BYTES_MAX as u64 {
            return Err(Rejection::TooLarge {
                what: "prepared query".into(),
                size,
                limit: limits::PREPARED_QUERY_BYTES_MAX as u64,
            });
        }
        if self.id.is_empty() {
            return Err(Rejection::invalid("a prepared query needs an ID"));
        }
        if self.target.service.is_empty() {
            return Err(Rejection::invalid("must provide a Service name to query"));
        }
        if self.governed_name().is_none() && self.session.is_none() {
            return Err(Rejection::invalid("must be bound to a session"));
        }
        if self.template.is_some() {
            MatchedName::check_all(&self.target).map_err(Rejection::invalid)?;
        }
        Ok(())
    }

    /// Checks that this release accepts the regular expression of the template.
    ///
    /// # Errors
    /// Text with the reason.
    pub fn check_regex(&self) -> Result<(), String> {
        let Some(template) = &self.template else {
            return Ok(());
        };
        let compiled = regex_bounds::compile(&template.regex);
        compiled.map(drop).map_err(|error| format!("Bad Regexp: {error}"))
    }
}

/// Table of prepared queries. `by_name` and `by_session` are derived from the rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct PreparedQueries {
    pub(crate) rows: Table<Arc<str>, Arc<StoredRow<PreparedQuery>>>,
    /// Names in lower case, each with the id of its query. A template may have the empty name.
    by_name: Tree<(Arc<str>, Arc<str>), ()>,
    by_session: Tree<(LeaseId, Arc<str>), ()>,
    pub(crate) regexes: RegexCache,
}

impl PreparedQueries {
    /// Query with this id.
    pub(crate) fn get(&self, id: &str) -> Option<&Arc<StoredRow<PreparedQuery>>> {
        self.rows.get(&id.to_ascii_lowercase().into())
    }

    /// Query that answers to an id or a name. A template with a longer name takes precedence over one with a
    /// shorter name. It doesn't answer to names that are much longer than its own, because each of its
    /// references copies the name.
    pub(crate) fn find(&self, asked: &str) -> Option<&Arc<StoredRow<PreparedQuery>>> {
        if asked.is_empty() {
            return None;
        }
        let folded = asked.to_ascii_lowercase();
        if let Some(found) = self.get(&folded) {
            return Some(found);
        }
        let mut prefix = folded.as_str();
        while folded.len() - prefix.len() <= limits::QUERY_NAME_BYTES_MAX {
            let named = self.named(prefix);
            if let Some(row) =
                named.filter(|row| prefix.len() == folded.len() || row.content.template.is_some())
            {
                return Some(row);
            }
            // A name that is a shorter prefix is also one of the name that comes before in the table.
            let ((before, _), ()) = self.by_name.range(..(prefix.into(), "".into())).next_back()?;
            let shared = before.bytes().zip(prefix.bytes()).take_while(|(one, other)| one == other);
            prefix = &prefix[..prefix.floor_char_boundary(shared.count())];
        }
        None
    }

    /// Query that answers to a name, if it has a regular expression that isn't compiled yet.
    pub(crate) fn uncompiled(&self, asked: &str) -> Option<&PreparedQuery> {
        let query = &self.find(asked)?.content;
        (!self.regexes.has(&query.template.as_ref()?.regex)).then_some(query)
    }

    fn named(&self, folded: &str) -> Option<&Arc<StoredRow<PreparedQuery>>> {
        let ((name, id), ()) = self.by_name.range((folded.into(), "".into())..).next()?;
        self.rows.get(id).filter(|_| **name == *folded)
    }

    /// Ids of the queries that end with a session.
    pub(crate) fn of_session(&self, session: LeaseId) -> Vec<Arc<str>> {
        let rows = self.by_session.range((session, "".into())..);
        let rows = rows.take_while(|((of, _), ())| *of == session);
        rows.map(|((_, id), ())| id.clone()).collect()
    }

    /// Checks that no other query has the name.
    pub(crate) fn check_name(&self, query: &PreparedQuery) -> Result<(), Rejection> {
        let Some(name) = query.governed_name() else {
            return Ok(());
        };
        let folded = name.to_ascii_lowercase();
        if self.named(&folded).is_some_and(|other| other.content.id != query.id) {
            return Err(Rejection::invalid(if name.is_empty() {
                "a query template with an empty name already exists".to_owned()
            } else {
                format!("name '{name}' aliases an existing query name")
            }));
        }
        if self.get(&folded).is_some() {
            return Err(Rejection::invalid(format!("name '{name}' aliases an existing query ID")));
        }
        Ok(())
    }

    /// Stores a query.
    pub(crate) fn put(&mut self, query: &PreparedQuery, index: Index) {
        let before = self.remove(&query.id);
        let row = StoredRow {
            content: query.clone(),
            create_index: before.map_or(index, |before| before.create_index),
            modify_index: index,
        };
        self.load(query.id.clone(), row.into());
    }

    pub(crate) fn load(&mut self, id: Arc<str>, row: Arc<StoredRow<PreparedQuery>>) {
        if let Some(name) = row.content.governed_name() {
            self.by_name.insert((name.to_ascii_lowercase().into(), id.clone()), ());
        }
        if let Some(session) = row.content.session {
            self.by_session.insert((session, id.clone()), ());
        }
        self.rows.put(id, row);
    }

    pub(crate) fn remove(&mut self, id: &Arc<str>) -> Option<Arc<StoredRow<PreparedQuery>>> {
        let row = self.rows.remove(id)?;
        if let Some(name) = row.content.governed_name() {
            self.by_name.remove(&(name.to_ascii_lowercase().into(), id.clone()));
        }
        if let Some(session) = row.content.session {
            self.by_session.remove(&(session, id.clone()));
        }
        Some(row)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{limits, work::visits};

    fn table<'a>(names: impl IntoIterator<Item = (&'a String, &'a bool)>) -> PreparedQueries {
        let mut queries = PreparedQueries::default();
        for (name, is_template) in names {
            let query = PreparedQuery {
                id: format!("id-{name}").into(),
                name: name.as_str().into(),
                template: is_template.then(NameTemplate::default),
                ..PreparedQuery::default()
            };
            queries.put(&query, Index(1));
        }
        queries
    }

    #[test]
    fn a_long_name_takes_few_searches() {
        let long = "x".repeat(4 * limits::QUERY_NAME_BYTES_MAX);
        let queries = table([(&String::new(), &true), (&long, &false)]);
        assert!(queries.find(&long).is_some());
        let (found, visited) = visits::during(|| queries.find(&"x".repeat(60_000)));
        assert!(found.is_none() && visited < 10, "{visited}");
    }

    #[test]
    fn a_template_compiles_its_expression_once_and_within_bounds() {
        let mut query = table([(&"x-".to_owned(), &true)]).find("x-").unwrap().content.clone();
        query.target.service = "${match(1)}".into();
        query.template.as_mut().unwrap().regex = r"^x-(\w{1,20})$".into();
        assert_eq!(query.check_regex(), Ok(()));
        let mut queries = PreparedQueries::default();
        queries.put(&query, Index(1));
        assert!(queries.uncompiled("x-web").is_some());
        assert_eq!(&*query.resolved_with("x-web", &queries.clone().regexes).target.service, "web");
        assert!(queries.uncompiled("x-db").is_none());

        // An expression that an earlier release has stored works beyond the limits on its text.
        query.template.as_mut().unwrap().regex = r"(?i)x-(\p{Any}\p{Any})".into();
        assert!(query.check_regex().is_err());
        assert_eq!(&*query.resolved("x-web").target.service, "we");

        let repeats = limits::REGEX_COMPILED_BYTES_MAX / 20_000;
        query.template.as_mut().unwrap().regex = format!(r"\pL{{{repeats}}}").into();
        assert!(query.check_regex().is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_longest_name_answers(
            names in prop::collection::btree_map("[aäö]{0,4}", any::<bool>(), 0..12),
            asked in "[aäö]{1,5}",
        ) {
            let answers = |(name, is_template): &(&String, &bool)| **name == asked || **is_template && asked.starts_with(*name);
            let expected = names.iter().rfind(answers).map(|(name, _)| name.as_str());
            assert_eq!(table(&names).find(&asked).map(|row| &*row.content.name), expected);
        }
    }
}
