//! The query string: parameters by name, and the parsing of their values.

use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::{
    duration::GoDuration,
    error::Failure,
    filter::{RequestFilter, parse_bool},
};

/// Parameters of a request, in their order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Params {
    pairs: Vec<(String, String)>,
    /// `?filter`, once its regular expressions are compiled.
    pub(crate) filter: Option<Arc<RequestFilter>>,
}

impl Params {
    /// Parses a query string. A plus is a space, and invalid UTF-8 becomes the replacement character.
    pub(crate) fn parse(query: &str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (unescape(name), unescape(value))
        });
        Self { pairs: pairs.collect(), filter: None }
    }

    /// True if there is a filter that must not be evaluated on the threads that serve requests.
    pub(crate) fn has_costly_filter(&self) -> bool {
        self.filter.as_deref().is_some_and(RequestFilter::is_costly)
    }

    /// True if the client wants indented JSON.
    pub(crate) fn is_pretty(&self) -> bool {
        self.first("pretty").is_some_and(|value| !matches!(value, "0" | "false"))
    }

    /// Removes a parameter.
    pub(crate) fn ignore(&mut self, name: &str) {
        self.pairs.retain(|(there, _)| there != name);
    }

    /// Returns true if the parameter is present, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.first(name).is_some()
    }

    /// First value of a parameter; empty if it has none.
    pub(crate) fn first(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(there, _)| there == name).map(|(_, value)| value.as_str())
    }

    /// First value of a parameter, unless it is empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.first(name).filter(|value| !value.is_empty())
    }

    /// All values of a parameter, in their order.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs.iter().filter(move |(there, _)| there == name).map(|(_, value)| value.as_str())
    }

    /// All parameters, in their order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Parses a boolean parameter: `None` if it is absent, and true if it has no value.
    pub(crate) fn switch(&self, name: &'static str) -> Result<Option<bool>, Failure> {
        match self.first(name) {
            None => Ok(None),
            Some("") => Ok(Some(true)),
            Some(value) => parse_bool(value).map(Some).ok_or(Failure::InvalidParameter { name }),
        }
    }

    /// Parses an integer.
    pub(crate) fn number(&self, name: &'static str) -> Result<Option<u64>, Failure> {
        self.first(name)
            .map(|value| value.parse().map_err(|_| Failure::InvalidParameter { name }))
            .transpose()
    }

    /// Parses a duration that is not negative.
    pub(crate) fn duration(&self, name: &str) -> Option<Result<std::time::Duration, ()>> {
        self.text(name).map(|value| {
            let nanos = GoDuration::parse(value).ok().and_then(|span| u64::try_from(span.0).ok());
            nanos.map(std::time::Duration::from_nanos).ok_or(())
        })
    }

    /// Fails if more than one of `names` is present.
    pub(crate) fn at_most_one_of(&self, names: &[&str]) -> Result<(), Failure> {
        let given: Vec<_> = names.iter().copied().filter(|name| self.has(name)).collect();
        if given.len() > 1 { Err(Failure::ConflictingFlags(given.join(", "))) } else { Ok(()) }
    }
}

fn unescape(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_bare_repeated_and_escaped_parameters() {
        let params = Params::parse("recurse&tag=a&tag=b%26c&filter=x+%3D%3D+y&bad=%ff&=&&dc=");
        assert!(params.has("recurse") && params.has("dc") && !params.has("wait"));
        assert_eq!(params.all("tag").collect::<Vec<_>>(), ["a", "b&c"]);
        assert_eq!(params.text("filter"), Some("x == y"));
        assert_eq!(params.text("bad"), Some("\u{fffd}"));
        assert_eq!(params.text("dc"), None);
    }

    #[test]
    fn a_switch_is_bare_or_says_which() {
        let params = Params::parse("a&b=true&c=0&d=maybe");
        assert_eq!(params.switch("a").unwrap(), Some(true));
        assert_eq!(params.switch("b").unwrap(), Some(true));
        assert_eq!(params.switch("c").unwrap(), Some(false));
        assert_eq!(params.switch("e").unwrap(), None);
        assert_eq!(params.switch("d").unwrap_err().to_string(), "Invalid value for ?d");
    }
}
