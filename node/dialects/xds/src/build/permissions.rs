//! Permissions of an intention as one condition of Envoy's access control.
//!
//! Of a list of permissions the first that matches decides, but Envoy's conditions have no order. So the list
//! is halved:
//!
//! ```text
//!  allowed(first, second) = allowed(first) or (no denial in first matches, and allowed(second))
//! ```
//!
//! Taking one permission at a time would nest deeper than Envoy decodes, or repeat each denial for each later
//! permission.

use spine_registry::mesh::permissions::{self, HeaderCondition, RequestCondition};

use super::common::{exact, unless_empty};
use crate::envoy::{HeaderMatcher, PathMatcher, Permission, PermissionSet, RegexMatcher, StringMatcher};

struct Rule {
    condition: Permission,
    allows: bool,
}

/// Condition for the requests that are allowed. `None` if none is.
pub(super) fn allowed_requests(permissions: &[permissions::Permission], default: bool) -> Option<Permission> {
    let rules = permissions.iter().map(|permission| Rule {
        condition: request(&permission.http),
        allows: permission.action == "allow",
    });
    allowed(&rules.chain([Rule { condition: any(), allows: default }]).collect::<Vec<_>>())
}

fn allowed(rules: &[Rule]) -> Option<Permission> {
    if rules.iter().all(|rule| rule.allows) {
        return any_of(rules.iter().map(|rule| rule.condition.clone()));
    }
    if rules.iter().all(|rule| !rule.allows) {
        return None;
    }
    let (first, second) = rules.split_at(rules.len() / 2);
    let later = allowed(second).map(|later| {
        let denials = first.iter().filter(|rule| !rule.allows).map(|rule| rule.condition.clone());
        all_of(any_of(denials).map(not).into_iter().chain([later]))
    });
    any_of(allowed(first).into_iter().chain(later))
}

fn request(http: &RequestCondition) -> Permission {
    let path = StringMatcher {
        exact: unless_empty(&http.path_exact),
        prefix: unless_empty(&http.path_prefix),
        safe_regex: regex(&http.path_regex),
        ..Default::default()
    };
    let path = (path != StringMatcher::default())
        .then(|| Permission { url_path: Some(PathMatcher { path: Some(path) }), ..Default::default() });
    let methods = http.methods.iter().map(|method| HeaderMatcher {
        name: ":method".into(),
        string_match: Some(exact(method.to_ascii_uppercase())),
        ..Default::default()
    });
    let with = |header| Permission { header: Some(header), ..Default::default() };
    all_of(path.into_iter().chain(any_of(methods.map(with))).chain(http.header.iter().map(header).map(with)))
}

fn header(condition: &HeaderCondition) -> HeaderMatcher {
    let value = StringMatcher {
        exact: unless_empty(&condition.exact),
        prefix: unless_empty(&condition.prefix),
        suffix: unless_empty(&condition.suffix),
        contains: unless_empty(&condition.contains),
        safe_regex: regex(&condition.regex),
        ignore_case: condition.ignore_case,
    };
    let name = condition.name.to_ascii_lowercase();
    HeaderMatcher {
        // Envoy renames this header, so a condition for `host` would never match.
        name: if name == "host" { ":authority".into() } else { name },
        present_match: condition.present.then_some(true),
        string_match: (!condition.present).then_some(value),
        invert_match: condition.invert,
    }
}

fn regex(text: &str) -> Option<RegexMatcher> {
    unless_empty(text).map(|regex| RegexMatcher { regex })
}

/// Condition that everything meets.
pub(super) fn any() -> Permission {
    Permission { any: Some(true), ..Default::default() }
}

fn not(condition: Permission) -> Permission {
    Permission { not_rule: Some(condition.into()), ..Default::default() }
}

fn any_of(conditions: impl Iterator<Item = Permission>) -> Option<Permission> {
    let mut rules: Vec<_> = conditions.collect();
    if rules.len() <= 1 {
        return rules.pop();
    }
    Some(Permission { or_rules: Some(PermissionSet { rules }), ..Default::default() })
}

fn all_of(conditions: impl Iterator<Item = Permission>) -> Permission {
    let mut rules: Vec<_> = conditions.collect();
    if rules.len() <= 1 {
        return rules.pop().unwrap_or_else(any);
    }
    Permission { and_rules: Some(PermissionSet { rules }), ..Default::default() }
}
