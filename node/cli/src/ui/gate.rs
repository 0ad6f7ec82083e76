//! Decides which requests come from the user of `spine ui`.

use std::net::SocketAddr;

use http::{Method, header, request::Parts};
use sha2::{Digest, Sha256};

/// Address and secret of the link.
pub(super) struct Gate {
    host: String,
    secret: String,
}

impl Gate {
    pub(super) fn new(address: SocketAddr, secret: &str) -> Self {
        Self { host: address.to_string(), secret: secret.to_owned() }
    }

    pub(super) fn link(&self) -> String {
        format!("http://{}/{}/ui/", self.host, self.secret)
    }

    /// Returns the path and query to ask a server for, or the text of the refusal.
    pub(super) fn admit<'a>(&self, request: &'a Parts) -> Result<&'a str, &'static str> {
        let header = |name: &str| request.headers.get(name).map(|value| value.to_str().unwrap_or_default());
        // Another site can let its own name point to 127.0.0.1.
        let is_for_host = header(header::HOST.as_str()) == Some(&self.host);
        let target = request.uri.path_and_query().and_then(|target| self.behind_secret(target.as_str()));
        let target = target.filter(|_| is_for_host).ok_or("Open the link that `spine ui` has printed.\n")?;
        // Other ports of this machine are "same-site". "none" is a link that the user has pasted.
        let is_from_other_origin = header("sec-fetch-site")
            .is_some_and(|it| !matches!(it, "same-origin" | "none"))
            || header("origin").is_some_and(|origin| origin.strip_prefix("http://") != Some(&self.host));
        if is_from_other_origin {
            return Err("Another page has sent this request. Paste the link into the address bar.\n");
        }
        // The server's redirect would lack the secret.
        let target = if matches!(target, "" | "/" | "/ui") { "/ui/" } else { target };
        let is_of_page = [Method::GET, Method::HEAD, Method::POST].contains(&request.method);
        if is_of_page && is_within_ui(target) {
            Ok(target)
        } else {
            Err("`spine ui` serves only the web UI.\n")
        }
    }

    fn behind_secret<'a>(&self, target: &'a str) -> Option<&'a str> {
        let (given, rest) = target.strip_prefix('/')?.split_at_checked(self.secret.len())?;
        // The time of comparing hashes tells nothing about the secret.
        (Sha256::digest(given) == Sha256::digest(&self.secret)).then_some(rest)
    }
}

/// Other routes could return the credential. A proxy before the servers may resolve `..`, which no link of the UI has.
fn is_within_ui(target: &str) -> bool {
    let path = target.split('?').next().unwrap_or_default().to_ascii_lowercase().replace("%2e", ".");
    path.starts_with("/ui/") && !path.split('/').any(|part| part == "..")
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn admitted(line: &str, headers: &[(&str, &str)]) -> Option<String> {
        let (method, target) = line.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(target);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let gate = Gate::new("127.0.0.1:7000".parse().unwrap(), "abc1");
        gate.admit(&request.body(()).unwrap().into_parts().0).ok().map(str::to_owned)
    }

    const HOST: (&str, &str) = ("host", "127.0.0.1:7000");

    #[test]
    fn the_link_and_the_requests_of_its_page_pass() {
        assert_eq!(admitted("GET /abc1/ui/", &[HOST, ("sec-fetch-site", "none")]).unwrap(), "/ui/");
        assert_eq!(admitted("GET /abc1", &[HOST]).unwrap(), "/ui/");
        assert_eq!(admitted("GET /abc1/ui/dc1/kv/!../?q=/../", &[HOST]).unwrap(), "/ui/dc1/kv/!../?q=/../");
        let own = [HOST, ("origin", "http://127.0.0.1:7000"), ("sec-fetch-site", "same-origin")];
        assert_eq!(admitted("POST /abc1/ui/dc1/kv/create", &own).unwrap(), "/ui/dc1/kv/create");
    }

    #[test]
    fn other_paths_hosts_and_origins_get_nothing() {
        for target in [
            "/",
            "/ui/",
            "/abc/ui/",
            "/abc2/ui/",
            "/abc12/ui/",
            "/ui/?abc1",
            "/abc1/v1/acl/token/self",
            "/abc1/uix",
            "/abc1/ui/../v1/acl/token/self",
            "/abc1/ui/%2E%2e/v1/acl/token/self",
        ] {
            assert_eq!(admitted(&format!("GET {target}"), &[HOST]), None, "{target}");
        }
        assert_eq!(admitted("PUT /abc1/ui/", &[HOST]), None);
        for headers in [
            &[][..],
            &[("host", "localhost:7000")],
            &[("host", "example.com:7000")],
            &[HOST, ("sec-fetch-site", "same-site")],
            &[HOST, ("sec-fetch-site", "cross-site")],
            &[HOST, ("origin", "http://127.0.0.1:7001")],
            &[HOST, ("origin", "null")],
        ] {
            assert_eq!(admitted("GET /abc1/ui/", headers), None, "{headers:?}");
        }
    }
}
