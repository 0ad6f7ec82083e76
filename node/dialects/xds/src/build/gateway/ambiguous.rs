//! Routes that answer 400 to paths which a service may read otherwise than the gateway does.
//!
//! Envoy has normalized a path when it chooses a route. But servers also drop the parameters of segments,
//! decode all escapes, decode twice, or ignore case:
//!
//! ```text
//!  path                    route      a server may read
//!  /public/..;/admin       /public    /admin            a hidden dot segment: always refused
//!  /admin;x, /;x/admin     /          /admin            a spelling of another route's path: refused if that
//!  /users%3Apurge          /          /users:purge        route has a guard which the chosen one lacks
//!  /ADMIN                  /          /admin
//! ```
//!
//! Envoy's `ignore_path_parameters_in_path_matching` would cover only parameters, and would send
//! `/public;x/a` past the guards of `/`, to a server for which it isn't below `/public`.

use std::{collections::BTreeSet, fmt::Write};

use percent_encoding::percent_decode_str;

use crate::envoy::{DirectResponseAction, RegexMatcher, Route, RouteMatch};

// Regular expressions for characters in a normalized path, also escaped once or twice.
const DOT: &str = r"(?:\.|%(?:25)?2[Ee])";
const SLASH: &str = "(?:/|%(?:25)?(?:2[Ff]|5[Cc]))";
const SEMICOLON: &str = "(?:;|%(?:25)?3[Bb])";

/// Route of the gateway, as Envoy's routes.
pub(super) struct Mounted {
    path: String,
    /// Decoded segments of the route's path.
    segments: Vec<Vec<u8>>,
    routes: Vec<Route>,
}

/// Size of the regular expressions in refusals.
#[derive(Clone, Copy)]
pub(super) enum Precision {
    /// They refuse only ambiguous paths.
    Exact,
    /// They fit Envoy's default limit, and also refuse other paths with a semicolon, an escape, or a dot at
    /// the end of a segment, and those that only begin like a guarded one.
    Coarse,
}

impl Mounted {
    pub(super) fn new(path: &str, routes: Vec<Route>) -> Self {
        let segments = path.split('/').skip(1).map(|segment| percent_decode_str(segment).collect());
        Self { path: path.into(), segments: segments.collect(), routes }
    }

    /// Names of the filters that guard it. Its first routes may be those for preflight requests.
    fn guards(&self) -> BTreeSet<&String> {
        self.routes.last().into_iter().flat_map(|route| route.typed_per_filter_config.keys()).collect()
    }

    fn is_closed(&self) -> bool {
        self.routes.iter().any(|route| route.direct_response.is_some())
    }

    /// True if the nearest route above this one lacks one of its guards. That route takes the other
    /// spellings of this one's path, or refuses them as spellings of its own.
    fn can_be_bypassed(&self, later: &[Self]) -> bool {
        let parent = later.iter().find(|other| self.segments.starts_with(&other.segments));
        parent.is_some_and(|parent| self.is_closed() || !self.guards().is_subset(&parent.guards()))
    }

    /// True if all paths reach the service unchanged and unchecked.
    fn passes_everything(&self) -> bool {
        self.segments.is_empty()
            && self.guards().is_empty()
            && self.routes.iter().all(|route| prefix_rewrite(route).is_empty())
    }
}

/// Routes of one host, deepest first, with the refusals between them.
pub(super) fn with_refusals(mounted: &[Mounted], precision: Precision) -> Vec<Route> {
    if let [only] = mounted
        && only.passes_everything()
    {
        return only.routes.clone();
    }
    let mut routes = vec![refusal(format!(".*{SLASH}{DOT}{{1,2}}{}", end_of_segment()))];
    for (position, mount) in mounted.iter().enumerate() {
        for route in &mount.routes {
            routes.extend(dots_after_rewrite(route, precision));
            routes.push(route.clone());
        }
        // Requests that come this far are neither for this route nor for one below it.
        if mount.can_be_bypassed(&mounted[position + 1..]) {
            match precision {
                Precision::Exact => routes.push(refusal(spellings(&mount.segments))),
                Precision::Coarse => routes.extend([refusal(".*[;%].*".into()), in_any_case(&mount.path)]),
            }
        }
    }
    routes
}

/// Refusal of dots that a rewrite would make a segment: `/v1` → `/public/` turns `/v1../a` into
/// `/public/../a`.
fn dots_after_rewrite(route: &Route, precision: Precision) -> Option<Route> {
    let condition = route.r#match.as_ref()?;
    let prefix = condition.prefix.as_ref().filter(|prefix| !prefix.ends_with('/'))?;
    prefix_rewrite(route).ends_with('/').then(|| {
        let start = match precision {
            Precision::Exact => format!("(?i:{})", regex::escape(prefix)),
            Precision::Coarse => ".*".into(),
        };
        refusal(format!("{start}{DOT}{{1,2}}{}", end_of_segment()))
    })
}

/// Regular expression for all spellings of a path, and of the paths below it.
fn spellings(segments: &[Vec<u8>]) -> String {
    let mut pattern = String::new();
    for segment in segments {
        // Repeated, because a segment that has only parameters vanishes.
        _ = write!(pattern, "(?:(?:{SEMICOLON}[^/]*)?{SLASH})+");
        for byte in segment {
            let (lower, upper) = (byte.to_ascii_lowercase(), byte.to_ascii_uppercase());
            _ = if lower == upper {
                write!(pattern, r"(?:\x{byte:02X}|%(?:25)?(?i:{byte:02X}))")
            } else {
                write!(pattern, r"(?:[\x{lower:02X}\x{upper:02X}]|%(?:25)?(?i:{lower:02X}|{upper:02X}))")
            };
        }
    }
    pattern + &end_of_segment()
}

/// Regular expression for the rest of a path after the name of a segment.
fn end_of_segment() -> String {
    format!("(?:(?:{SLASH}|{SEMICOLON}).*)?")
}

fn prefix_rewrite(route: &Route) -> &str {
    route.route.as_ref().map_or("", |action| &action.prefix_rewrite)
}

/// Refusal of all paths that begin like this one, without regard to case.
fn in_any_case(path: &str) -> Route {
    let condition =
        RouteMatch { prefix: Some(path.into()), case_sensitive: Some(false), ..Default::default() };
    Route { r#match: Some(condition), ..refusal(String::new()) }
}

fn refusal(regex: String) -> Route {
    Route {
        r#match: Some(RouteMatch { safe_regex: Some(RegexMatcher { regex }), ..Default::default() }),
        direct_response: Some(DirectResponseAction { status: 400 }),
        ..Default::default()
    }
}
