//! Routes of a service below a path of a gateway.
//!
//! Envoy routes a request once. So the conditions of a `service-router`, which are about the path that the
//! service sees, are translated into conditions about the path that the caller sends. With `/shop` rewritten
//! to `/`:
//!
//! ```text
//!  route of the service    routes of the gateway
//!  prefix /cart            prefix /shop/cart → /cart
//!  prefix /                prefix /shop/     → /        and exactly /shop → /
//! ```

use crate::{
    build::common::header_matching,
    envoy::{Route, RouteMatch},
};

/// Path of a gateway's route as the caller sends it, and as the service sees it. Neither ends with a slash.
pub(super) struct Mount<'a> {
    pub outer: &'a str,
    pub inner: &'a str,
}

impl Mount<'_> {
    /// Fails if one of the routes can't be translated.
    pub(super) fn check(&self, routes: &[Route]) -> Result<(), String> {
        let mut conditions = routes.iter().filter_map(|route| route.r#match.as_ref());
        if self.outer == self.inner || conditions.all(|condition| literal_path(condition).is_some()) {
            return Ok(());
        }
        Err("PrefixRewrite is not supported for a service whose router has PathRegex or CaseInsensitive"
            .into())
    }

    /// Routes for the requests at or below the outer path that the service's route would take.
    pub(super) fn apply(&self, route: &Route) -> Vec<Route> {
        let mut condition = route.r#match.clone().unwrap_or_default();
        let Some(path) = literal_path(&condition) else {
            let below = format!("{}([/?].*)?", regex::escape(self.outer));
            condition.headers.push(header_matching(":path", below));
            return vec![Route { r#match: Some(condition), ..route.clone() }];
        };
        let is_prefix = condition.prefix.is_some();
        let rewrite = route.route.as_ref().map(|action| action.prefix_rewrite.as_str());
        let rewrite = rewrite.filter(|rewrite| !rewrite.is_empty()).unwrap_or(path);
        // `rest` is what `outer` covers beyond the path of the service's route.
        let translated = |outer: String, is_prefix: bool, rest: &str| {
            let mut route = route.clone();
            let rewritten = format!("{rewrite}{rest}");
            if let Some(action) = &mut route.route {
                action.prefix_rewrite = if rewritten == outer { String::new() } else { rewritten };
            }
            let (prefix, path) = if is_prefix { (Some(outer), None) } else { (None, Some(outer)) };
            route.r#match = Some(RouteMatch { prefix, path, ..condition.clone() });
            route
        };
        let mut routes = Vec::new();
        let folder = format!("{}/", self.inner);
        if let Some(below) = path.strip_prefix(&folder) {
            routes.push(translated(format!("{}/{below}", self.outer), is_prefix, ""));
        } else if is_prefix && let Some(rest) = folder.strip_prefix(path) {
            routes.push(translated(format!("{}/", self.outer), true, rest));
        }
        let itself = if self.inner.is_empty() { "/" } else { self.inner };
        if !self.outer.is_empty()
            && let Some(rest) = itself.strip_prefix(path)
            && (is_prefix || rest.is_empty())
        {
            routes.push(translated(self.outer.into(), false, rest));
        }
        routes
    }
}

/// Path or prefix of a condition, if it is compared byte by byte.
fn literal_path(condition: &RouteMatch) -> Option<&str> {
    let path = condition.prefix.as_deref().or(condition.path.as_deref());
    path.filter(|_| condition.case_sensitive != Some(false))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::envoy::RouteAction;

    /// Path with which a route passes a request on, as in Envoy. `None` if the route doesn't match.
    fn forward(route: &Route, request: &str) -> Option<String> {
        let (condition, rewrite) = (route.r#match.as_ref()?, &route.route.as_ref()?.prefix_rewrite);
        let rest = request.strip_prefix(literal_path(condition)?)?;
        let path = if rewrite.is_empty() { request.to_owned() } else { format!("{rewrite}{rest}") };
        (condition.prefix.is_some() || rest.is_empty()).then_some(path)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn mounted_routes_act_like_two_proxies_in_a_row(
            outer in "(/a){0,2}", inner in "(/[ab]){0,2}", path in "/[ab/]{0,3}", is_prefix: bool,
            prefix_rewrite in "(/c)?", rest in "[ab/]{0,3}",
        ) {
            let (prefix, path) = if is_prefix { (Some(path), None) } else { (None, Some(path)) };
            let route = Route {
                r#match: Some(RouteMatch { prefix, path, ..Default::default() }),
                route: Some(RouteAction { prefix_rewrite, ..Default::default() }),
                ..Default::default()
            };
            let (request, between) = (format!("{outer}{rest}"), format!("{inner}{rest}"));
            let is_below = rest.starts_with('/') || rest.is_empty() && !outer.is_empty();
            let expected = forward(&route, if between.is_empty() { "/" } else { &between }).filter(|_| is_below);
            let mounted = Mount { outer: &outer, inner: &inner }.apply(&route);
            prop_assert_eq!(mounted.iter().find_map(|route| forward(route, &request)), expected);
        }
    }
}
