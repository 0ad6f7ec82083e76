//! Requests of an HTTP probe: the first one, and those to the targets of redirects. Nothing here blocks.
//!
//! | target of the redirect | sent from the definition |
//! |---|---|
//! | the same host | headers, and after 307 and 308 the body |
//! | another host, or from `https` to `http` | neither, because they may contain secrets |
//!
//! Credentials in a URL are sent only with that URL, as in every client. TLS verifies the definition's server
//! name for the first host, and for any other host the name in the redirect.

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, Method, StatusCode, header};
use spine_core::HttpProbe;
use url::Url;

use super::ProbeOptions;

/// A request of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProbeRequest {
    pub(super) url: Url,
    pub(super) method: Method,
    /// Headers that the definition gives.
    pub(super) headers: BTreeMap<Arc<str>, Vec<Arc<str>>>,
    pub(super) body: Arc<str>,
    pub(super) options: ProbeOptions,
}

impl ProbeRequest {
    /// Creates the first request.
    pub(super) fn first(probe: &HttpProbe, url: Url, method: Method, options: &ProbeOptions) -> Self {
        Self {
            url,
            method,
            headers: probe.header.clone(),
            body: probe.body.clone(),
            options: options.clone(),
        }
    }

    /// Creates the request to the target of a redirect. `location` may be relative.
    pub(super) fn redirected(mut self, status: StatusCode, location: &str) -> Result<Self, url::ParseError> {
        let url = self.url.join(location)?;
        let is_downgrade = self.url.scheme() == "https" && url.scheme() != "https";
        if url.host() != self.url.host() || is_downgrade {
            self.headers.clear();
            self.body = "".into();
            self.options.tls_server_name = "".into();
        } else if url.port_or_known_default() != self.url.port_or_known_default() {
            // The definition's `Host` header belongs to the first port.
            self.headers.retain(|name, _| !name.eq_ignore_ascii_case(header::HOST.as_str()));
        }
        if !keeps_method(status) {
            self.body = "".into();
            if self.method != Method::HEAD {
                self.method = Method::GET;
            }
        }
        self.url = url;
        Ok(self)
    }
}

/// Returns true if the redirected request keeps its method and body.
fn keeps_method(status: StatusCode) -> bool {
    matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT)
}

/// Target of a redirect. `None` if the response is none.
pub(super) fn location(status: StatusCode, headers: &HeaderMap) -> Option<String> {
    let redirects = keeps_method(status)
        || matches!(status, StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER);
    let location = headers.get(header::LOCATION)?;
    (redirects && !location.is_empty()).then(|| String::from_utf8_lossy(location.as_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post(url: &str) -> ProbeRequest {
        ProbeRequest {
            url: url.parse().unwrap(),
            method: Method::POST,
            headers: [("X-Token", "secret"), ("host", "named.example")]
                .map(|(name, value)| (name.into(), vec![value.into()]))
                .into(),
            body: "hello".into(),
            options: ProbeOptions { tls_server_name: "named.example".into(), ..ProbeOptions::default() },
        }
    }

    /// The URL, method, names of headers, body and TLS name of the request after a redirect.
    fn shown(from: &str, status: u16, location: &str) -> String {
        let status = StatusCode::from_u16(status).unwrap();
        let request = post(from).redirected(status, location).unwrap();
        let headers: Vec<_> = request.headers.keys().map(|name| &**name).collect();
        format!(
            "{} {} [{}] {:?} {:?}",
            request.method,
            request.url,
            headers.join(" "),
            request.body,
            request.options.tls_server_name
        )
    }

    #[test]
    fn headers_are_not_sent_to_another_host() {
        for (from, status, location, expected) in [
            // A relative target keeps the host and the URL's credentials.
            (
                "http://u:p@a.example/x/y?z",
                307,
                "../ready",
                r#"POST http://u:p@a.example/ready [X-Token host] "hello" "named.example""#,
            ),
            (
                "http://a.example/x",
                302,
                "/ready",
                r#"GET http://a.example/ready [X-Token host] "" "named.example""#,
            ),
            (
                "http://a.example/x",
                308,
                "https://A.example/x",
                r#"POST https://a.example/x [X-Token] "hello" "named.example""#,
            ),
            ("https://a.example/x", 307, "http://a.example/x", r#"POST http://a.example/x [] "" """#),
            ("https://a.example/x", 307, "https://b.example/x", r#"POST https://b.example/x [] "" """#),
            ("http://u:p@a.example/x", 301, "//b.example/x", r#"GET http://b.example/x [] "" """#),
        ] {
            assert_eq!(shown(from, status, location), expected, "{from} {status} {location}");
        }
    }

    #[test]
    fn only_a_redirect_with_a_location_has_a_target() {
        let mut headers = HeaderMap::new();
        assert_eq!(location(StatusCode::FOUND, &headers), None);
        headers.insert(header::LOCATION, "/a".parse().unwrap());
        for (status, expected) in [
            (200, None),
            (201, None),
            (300, None),
            (301, Some("/a")),
            (302, Some("/a")),
            (303, Some("/a")),
            (304, None),
            (307, Some("/a")),
            (308, Some("/a")),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(location(status, &headers).as_deref(), expected, "{status}");
        }
    }
}
