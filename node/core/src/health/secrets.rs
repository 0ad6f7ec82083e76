//! Secrets in the definition of a check: the headers and the body of an HTTP probe, and the password in its
//! URL.

use std::{borrow::Cow, ops::Range};

use super::Check;
use crate::command::CheckKind;

impl Check {
    /// True if the definition may hold a secret. That of an external monitor is a JSON object, which the core
    /// doesn't parse.
    pub fn may_have_secrets(&self) -> bool {
        let monitor = &self.details.monitor;
        match &self.definition.kind {
            CheckKind::Http(probe) => {
                !probe.header.is_empty() || !probe.body.is_empty() || password(&probe.url).is_some()
            }
            CheckKind::External => {
                [r#""Header":"#, r#""Body":"#, "@"].iter().any(|sign| monitor.contains(sign))
            }
            CheckKind::Ttl(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => false,
        }
    }
}

/// URL with `...` in the place of its password. The URL needn't be valid: a password with a slash makes it
/// invalid, and is a secret all the same.
pub fn without_password(url: &str) -> Cow<'_, str> {
    match password(url) {
        Some(Range { start, end }) => format!("{}...{}", &url[..start], &url[end..]).into(),
        None => url.into(),
    }
}

/// Position of the password in a URL.
fn password(url: &str) -> Option<Range<usize>> {
    let last_at = url.rfind('@')?;
    let rest = url.split_once(':').and_then(|(scheme, rest)| {
        let is_http = ["http", "https"].iter().any(|known| scheme.trim().eq_ignore_ascii_case(known));
        (is_http || rest.starts_with("//")).then(|| rest.trim_start_matches('/'))
    });
    let rest = rest.unwrap_or(url);
    let offset = url.len() - rest.len();
    let authority = rest.split(['/', '?', '#']).next()?;
    let start = authority.find(':')? + 1;
    let end = match authority.rfind('@') {
        Some(at) => offset + at,
        // The colon belongs to a port or to an IPv6 address, and the `@` to the path.
        None if authority.starts_with('[') || authority[start..].parse::<u16>().is_ok() => return None,
        None => last_at,
    };
    (offset + start < end).then_some(offset + start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_of_a_url_is_replaced() {
        for (url, expected) in [
            ("http://u:pw@h/x?to=a@b", "http://u:...@h/x?to=a@b"),
            ("HTTPS:u:p@w@h:1", "HTTPS:u:...@h:1"),
            ("http://:pw@[::1]:1/", "http://:...@[::1]:1/"),
            ("http://u:p/w#ä@h/", "http://u:...@h/"),
            ("u:pw@h", "u:...@h"),
            ("ftp://u:pw@h", "ftp://u:...@h"),
        ] {
            assert_eq!(without_password(url), expected);
        }
        for url in [
            "",
            "@",
            ":@",
            "a@b://c:d",
            "http://u@h:80/",
            "http://h:80/@me",
            "http://[::1]/@me",
            "http://h/a:b@c",
        ] {
            assert_eq!(without_password(url), url);
        }
    }
}
