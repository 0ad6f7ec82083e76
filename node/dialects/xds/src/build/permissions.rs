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

use percent_encoding::percent_decode_str;
use spine_registry::mesh::permissions::{self, HeaderCondition, RequestCondition};

use super::{
    common::{exact, unless_empty},
    readings::Reading,
};
use crate::envoy::{HeaderMatcher, PathMatcher, Permission, PermissionSet, RegexMatcher, StringMatcher};

struct Rule {
    condition: Permission,
    allows: bool,
}

/// Condition for the requests that are allowed in each [`Reading`] of their path. `None` if none is.
pub(super) fn allowed_requests(permissions: &[permissions::Permission], default: bool) -> Option<Permission> {
    let allowed_in = |reading| {
        let rules = permissions.iter().map(|permission| {
            let allows = permission.action == "allow";
            Rule { condition: request(&permission.http, !allows, reading), allows }
        });
        allowed(&rules.chain([Rule { condition: any(), allows: default }]).collect::<Vec<_>>())
    };
    let as_sent = allowed_in(None)?;
    let others = Reading::ALL.into_iter().filter_map(|reading| {
        let allowed = allowed_in(Some(reading)).filter(|allowed| *allowed != as_sent)?;
        let present =
            HeaderMatcher { name: reading.header().into(), present_match: Some(true), ..Default::default() };
        any_of([not(with(present)), allowed].into_iter())
    });
    Some(all_of([as_sent.clone()].into_iter().chain(others)))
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

/// A denial also matches the other spellings of its path and its methods, which services take for the same.
fn request(http: &RequestCondition, denies: bool, reading: Option<Reading>) -> Permission {
    let path = path(http, denies, reading.filter(|reading| sees(http, denies, *reading)));
    let methods = http.methods.iter().map(|method| HeaderMatcher {
        name: ":method".into(),
        string_match: Some(StringMatcher { ignore_case: denies, ..exact(method.to_ascii_uppercase()) }),
        ..Default::default()
    });
    all_of(path.into_iter().chain(any_of(methods.map(with))).chain(http.header.iter().map(header).map(with)))
}

/// True if a condition is compared with this reading, and not with the path as it was sent.
fn sees(http: &RequestCondition, denies: bool, reading: Reading) -> bool {
    if denies {
        // A literal denial matches each escape by itself.
        return reading != Reading::Decoded || !http.path_regex.is_empty();
    }
    // The author of `/cars;color=red` knows that the service reads parameters.
    reading.binds_allowances() && !http.path_exact.contains(';') && !http.path_prefix.contains(';')
}

/// Condition for the path as it was sent, or for a reading of it. `None` if any path will do.
fn path(http: &RequestCondition, denies: bool, reading: Option<Reading>) -> Option<Permission> {
    let literal = StringMatcher {
        exact: unless_empty(&http.path_exact),
        prefix: unless_empty(&http.path_prefix),
        safe_regex: regex(&http.path_regex),
        ..Default::default()
    };
    // Readings are decoded.
    let matcher = all_spellings(http).filter(|_| denies || reading.is_some()).unwrap_or(literal);
    (matcher != StringMatcher::default()).then(|| match reading {
        Some(reading) => with(HeaderMatcher {
            name: reading.header().into(),
            string_match: Some(matcher),
            ..Default::default()
        }),
        None => Permission { url_path: Some(PathMatcher { path: Some(matcher) }), ..Default::default() },
    })
}

/// Matcher for a path or a prefix however it is escaped. Normalizing keeps `:`, `%3A` and `%3a` apart. `None`
/// if it leaves only one spelling.
fn all_spellings(http: &RequestCondition) -> Option<StringMatcher> {
    let (path, rest) =
        if http.path_exact.is_empty() { (&http.path_prefix, ".*") } else { (&http.path_exact, "") };
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._~-".contains(&byte);
    if path.bytes().all(is_plain) {
        return None;
    }
    let parts = percent_decode_str(path).map(|byte| match byte {
        b'.' => r"\.".into(),
        _ if is_plain(byte) => char::from(byte).to_string(),
        _ => format!(r"(?i:\x{byte:02X}|%{byte:02X})"),
    });
    let pattern: String = parts.chain([rest.into()]).collect();
    Some(StringMatcher { safe_regex: regex(&pattern), ..Default::default() })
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
        treat_missing_header_as_empty: false,
    }
}

fn regex(text: &str) -> Option<RegexMatcher> {
    unless_empty(text).map(|regex| RegexMatcher { regex })
}

/// Condition that everything meets.
pub(super) fn any() -> Permission {
    Permission { any: Some(true), ..Default::default() }
}

fn with(header: HeaderMatcher) -> Permission {
    Permission { header: Some(header), ..Default::default() }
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
