//! Checks of the permissions of intentions. A condition that could never match is refused, because as a
//! denial it would protect nothing.

use http::HeaderName;
use serde_json::Value;
use spine_core::mesh::ANY_SERVICE;

use super::{
    Check, re2,
    route::{check_methods, check_paths, check_regex},
};
use crate::{
    config_entry::{
        Error,
        permissions::{HeaderCondition, Permission, RequestCondition},
        read,
    },
    limits, says_nothing,
};

/// Checks the permissions of all sources.
pub(super) fn check(destination: &str, sources: &[Value]) -> Result<(), Error> {
    let mut regexes = 0;
    for (position, source) in sources.iter().enumerate().filter(|(_, source)| has_permissions(source)) {
        let wrong = |problem: &str| Error::invalid(format!("Sources[{position}].{problem}"));
        if !says_nothing(&source["Action"]) {
            return Err(wrong("Action must be omitted if Permissions are specified"));
        }
        if destination == ANY_SERVICE {
            return Err(wrong("Permissions cannot be specified on intentions with wildcarded destinations"));
        }
        let list = source["Permissions"].as_array().ok_or_else(|| wrong("Permissions must be a list"))?;
        for (number, fields) in list.iter().enumerate() {
            let wrong = |problem: &str| wrong(&format!("Permissions[{number}]{problem}"));
            let fields = fields.as_object().ok_or_else(|| wrong(" must be an object"))?;
            if fields.get("JWT").is_some_and(|jwt| !says_nothing(jwt)) {
                return Err(Error::unsupported("intentions with JWT"));
            }
            let permission: Permission = read(fields)?;
            regexes += permission.http.regexes().count();
            if regexes > limits::ROUTE_REGEXES_MAX {
                let limit = limits::ROUTE_REGEXES_MAX;
                return Err(Error::invalid(format!(
                    "Permissions have more than {limit} regular expressions"
                )));
            }
            permission.check().map_err(|problem| wrong(&problem))?;
        }
    }
    Ok(())
}

/// True if permissions decide about a source's requests, and not its action.
pub(super) fn has_permissions(source: &Value) -> bool {
    !says_nothing(&source["Permissions"])
}

impl Check for Permission {
    fn check(&self) -> Result<(), String> {
        self.other.check_unset().map_err(|problem| format!(": {problem}"))?;
        if !matches!(&*self.action, "allow" | "deny") {
            return Err(".Action must be set to 'allow' or 'deny'".into());
        }
        for (position, header) in self.http.header.iter().enumerate() {
            header.check().map_err(|problem| format!(".HTTP.Header[{position}] {problem}"))?;
        }
        self.http.check().map_err(|problem| format!(".HTTP {problem}"))
    }
}

impl Check for RequestCondition {
    fn check(&self) -> Result<(), String> {
        self.other.check_unset().map_err(|problem| format!("is wrong: {problem}"))?;
        let Self { path_exact, path_prefix, path_regex, methods, header, .. } = self;
        let has_path = [path_exact, path_prefix, path_regex].iter().any(|path| !path.is_empty());
        if !has_path && methods.is_empty() && header.is_empty() {
            return Err("should not be empty".into());
        }
        check_paths(path_exact, path_prefix, path_regex)?;
        // A prefix may end within a segment, as `/.` does for hidden files.
        for (path, whole) in [(path_exact, path_exact.clone()), (path_prefix, format!("{path_prefix}z"))] {
            if !is_normal(&whole) {
                return Err(format!(
                    "has the path {path:?}, which no normalized request has: leave out the query, //, /./ and /../, \
                     and escape just the characters that need it"
                ));
            }
        }
        check_methods(methods)?;
        self.regexes().try_for_each(|regex| {
            check_regex(regex)?;
            re2::foreign_part(regex).map_or(Ok(()), |part| {
                Err(format!("has a regular expression with {part:?}, which Envoy's RE2 doesn't support"))
            })
        })
    }
}

impl Check for HeaderCondition {
    fn check(&self) -> Result<(), String> {
        self.other.check_unset().map_err(|problem| format!("is wrong: {problem}"))?;
        if self.name.is_empty() {
            return Err("missing required Name field".into());
        }
        let is_pseudo = matches!(&*self.name, ":authority" | ":method" | ":path" | ":scheme");
        if !is_pseudo && HeaderName::try_from(&self.name).is_err() {
            return Err(format!("has an invalid Name {:?}", self.name));
        }
        let texts = [&self.exact, &self.prefix, &self.suffix, &self.contains, &self.regex];
        if texts.iter().filter(|text| !text.is_empty()).count() + usize::from(self.present) != 1 {
            return Err(
                "should only contain one of Present, Exact, Prefix, Suffix, Contains, or Regex".into()
            );
        }
        if self.ignore_case && (self.present || !self.regex.is_empty()) {
            return Err("should set one of Exact, Prefix, Suffix, or Contains when using IgnoreCase".into());
        }
        Ok(())
    }
}

/// True if a sidecar leaves a path as it is.
fn is_normal(path: &str) -> bool {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && !br#"?#\"<>^`{|}"#.contains(&byte));
    let has_dots = path.split('/').any(|segment| matches!(segment.split(';').next(), Some("." | "..")));
    let mut escaped = path.split('%').skip(1).filter_map(|rest| u8::from_str_radix(rest.get(..2)?, 16).ok());
    let is_overescaped = escaped.any(|byte| byte.is_ascii_alphanumeric() || br"._~-/\".contains(&byte));
    is_plain && !has_dots && !is_overescaped && !path.contains("//")
}
