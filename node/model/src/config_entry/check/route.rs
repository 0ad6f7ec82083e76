//! Routes of a `service-router`.

use std::collections::BTreeSet;

use spine_core::{
    regex_bounds::{self, RegexError},
    stored::{ChainPart, ServiceSubset},
};

use super::Check;
use crate::{
    config_entry::{
        Error,
        settings::{Destination, Route, Router, ValueMatch},
    },
    limits,
};

const METHODS: &str = "GET HEAD POST PUT PATCH DELETE CONNECT OPTIONS TRACE";
/// Reasons for a retry that Consul accepts.
const RETRY_REASONS: &str = "5xx gateway-error reset connect-failure envoy-ratelimited retriable-4xx refused-stream cancelled \
                             deadline-exceeded internal resource-exhausted unavailable";

/// Checks the routes and returns their destinations.
pub(crate) fn router(body: Router) -> Result<ChainPart, Error> {
    if body.routes.iter().flat_map(regexes).count() > limits::ROUTE_REGEXES_MAX {
        return Err(Error::invalid(format!(
            "Routes have more than {} regular expressions",
            limits::ROUTE_REGEXES_MAX
        )));
    }
    let mut destinations = Vec::new();
    for (position, route) in body.routes.into_iter().enumerate() {
        route.check().map_err(|problem| Error::invalid(format!("Route[{position}] {problem}")))?;
        destinations.push(ServiceSubset {
            service: route.destination.service.into(),
            subset: route.destination.service_subset.into(),
        });
    }
    Ok(ChainPart::Router(destinations))
}

fn regexes(route: &Route) -> impl Iterator<Item = &String> {
    let http = &route.condition.http;
    let values = http.header.iter().chain(&http.query_param);
    let all = values.map(|value| &value.regex).chain([&http.path_regex]);
    all.filter(|regex| !regex.is_empty())
}

impl Check for Route {
    fn check(&self) -> Result<(), String> {
        let http = &self.condition.http;
        check_paths(&http.path_exact, &http.path_prefix, &http.path_regex)?;
        let has_plain_path = !(http.path_exact.is_empty() && http.path_prefix.is_empty());
        if !self.destination.prefix_rewrite.is_empty() && !has_plain_path {
            return Err(
                "cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix".into(),
            );
        }
        for (kind, values) in [("Header", &http.header), ("QueryParam", &http.query_param)] {
            for (position, value) in values.iter().enumerate() {
                value.check().map_err(|problem| format!("{kind}[{position}] {problem}"))?;
            }
        }
        check_methods(&http.methods)?;
        check_regex(&http.path_regex)?;
        self.destination.check()
    }
}

impl Check for Destination {
    fn check(&self) -> Result<(), String> {
        if let Some(unknown) = self.retry_on.iter().find(|reason| !is_listed(RETRY_REASONS, reason)) {
            return Err(format!("contains an invalid retry condition: {unknown:?}"));
        }
        if self.prefix_rewrite.contains(char::is_control) {
            return Err("PrefixRewrite contains a control character".into());
        }
        self.request_headers.check()?;
        self.response_headers.check()
    }
}

impl Check for ValueMatch {
    fn check(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("missing required Name field".into());
        }
        let texts = [&self.exact, &self.prefix, &self.suffix, &self.regex];
        let conditions = texts.iter().filter(|text| !text.is_empty()).count() + usize::from(self.present);
        match conditions {
            1 => check_regex(&self.regex),
            _ => Err("should have one of Present, Exact, Prefix, Suffix, or Regex".into()),
        }
    }
}

pub(super) fn check_paths(exact: &str, prefix: &str, regex: &str) -> Result<(), String> {
    if [exact, prefix, regex].iter().filter(|path| !path.is_empty()).count() > 1 {
        return Err("should only contain at most one of PathExact, PathPrefix, or PathRegex".into());
    }
    for (name, path) in [("PathExact", exact), ("PathPrefix", prefix)] {
        if !path.is_empty() && !path.starts_with('/') {
            return Err(format!("{name} doesn't start with '/': {path:?}"));
        }
    }
    Ok(())
}

pub(super) fn check_methods(given: &[String]) -> Result<(), String> {
    let methods: BTreeSet<_> = given.iter().map(|method| method.to_ascii_uppercase()).collect();
    if methods.len() < given.len() {
        return Err("Methods contains a method more than once".into());
    }
    let unknown = methods.iter().find(|method| !is_listed(METHODS, method));
    unknown.map_or(Ok(()), |unknown| Err(format!("Methods contains an invalid method {unknown:?}")))
}

fn is_listed(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

pub(super) fn check_regex(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    regex_bounds::check_for_proxy(text).map_err(|error| match error {
        RegexError::Syntax(_) => format!("has a regular expression that is invalid or too large: {text:?}"),
        limit => format!("exceeds a limit: {limit}"),
    })
}
