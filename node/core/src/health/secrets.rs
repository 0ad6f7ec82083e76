//! Secrets in the definition of a check: the headers and the body of an HTTP probe, and the password in its
//! URL. Public discovery also hides its details: the user and the query of the URL, the definition for an external
//! monitor, and all that the monitored program has put into the output.

use std::{borrow::Cow, ops::Range, sync::Arc};

use super::{Check, HOST_CONTACT, NO_RESPONSE, TTL_EXPIRED};
use crate::{command::CheckKind, id::CheckId};

/// Text between the status and the body of a response, in the output of an HTTP probe.
pub const BEFORE_BODY: &str = " Output: ";
/// Beginnings of the outputs that HTTP and TCP probes make.
const PROBE_OUTPUTS: [&str; 4] = ["HTTP ", "TCP connect ", "Critical from ", NO_RESPONSE];
/// Output in the place of one that isn't public.
const HIDDEN: &str = "<hidden>";

impl Check {
    /// Check as an agent gets it, without the detail that only a server's probes need. An agent of release 0.7.0 couldn't
    /// decode that.
    pub fn for_agents(self: &Arc<Self>) -> Arc<Self> {
        let mut check = self.clone();
        if check.details.is_remote {
            Arc::make_mut(&mut check).details.is_remote = false;
        }
        check
    }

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

    /// True if [`remove_details`](Self::remove_details) would change the check.
    pub fn has_details(&self) -> bool {
        self.public_output(&self.output) != &*self.output
            || !self.details.monitor.is_empty()
            || matches!(&self.definition.kind, CheckKind::Http(probe) if probe.url.contains(['@', '?']))
    }

    /// Leaves out the details that public discovery doesn't show.
    pub fn remove_details(&mut self) {
        self.output = self.public_output(&self.output).into();
        self.details.monitor = "".into();
        if let CheckKind::Http(probe) = &mut self.definition.kind {
            probe.url = public_url(&probe.url).into();
        }
    }

    /// Part of an output of this check that Spine itself has written.
    pub(crate) fn public_output<'a>(&self, output: &'a str) -> &'a str {
        let is_probe = matches!(self.definition.kind, CheckKind::Http(_) | CheckKind::Tcp(_));
        public_output(&self.definition.id, is_probe, output)
    }
}

/// URL with `...` in the place of its query, and of all before an `@`. Many APIs take their key as the user's name.
fn public_url(url: &str) -> String {
    let url = without_password(url);
    let (address, query) = url.split_once('?').map_or((&*url, ""), |(address, _)| (address, "?..."));
    match address.rsplit_once('@') {
        Some((_, host)) => format!("...@{host}{query}"),
        None => format!("{address}{query}"),
    }
}

/// Part of an output that Spine itself has written. That of an HTTP or TCP probe ends before a query or a body, and is
/// hidden if it names a user. Scripts print the same beginnings, so `is_probe` must be known.
pub(crate) fn public_output<'a>(id: &CheckId, is_probe: bool, output: &'a str) -> &'a str {
    if output.is_empty() || id.is_maintenance() || ["serfHealth", HOST_CONTACT].contains(&id.as_str()) {
        output
    } else if output.starts_with(TTL_EXPIRED) {
        TTL_EXPIRED
    } else if is_probe && PROBE_OUTPUTS.iter().any(|start| output.starts_with(start)) {
        let ends = [output.find('?'), output.find(BEFORE_BODY)];
        let own = &output[..ends.into_iter().flatten().min().unwrap_or(output.len())];
        if own.contains('@') { HIDDEN } else { own }
    } else {
        HIDDEN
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
    fn a_public_output_has_no_text_of_the_monitored_program() {
        for (id, output, expected) in [
            ("web", "HTTP GET http://h/up: 500 Oops Output: password", "HTTP GET http://h/up: 500 Oops"),
            ("web", "HTTP GET http://h/up?key=k: 200 OK Output: fine", "HTTP GET http://h/up"),
            (
                "web",
                "Critical from a and from b.\na: HTTP GET h: 500 Output: x\nb: …",
                "Critical from a and from b.\na: HTTP GET h: 500",
            ),
            ("web", "HTTP GET http://key@h/up: 200 OK Output: fine", "<hidden>"),
            ("web", "TCP connect h:1: refused", "TCP connect h:1: refused"),
            ("web", "TTL expired (last output before timeout follows): note", "TTL expired"),
            ("web", "gRPC check h:1: Internal: password", "<hidden>"),
            ("script", "HTTP CRITICAL: password", "<hidden>"),
            ("web", "", ""),
            ("serfHealth", "Agent alive and reachable", "Agent alive and reachable"),
        ] {
            assert_eq!(public_output(&CheckId::parse(id).unwrap(), id == "web", output), expected);
        }
    }

    #[test]
    fn a_public_url_has_no_user_and_no_query() {
        for (url, expected) in [
            ("http://h/up", "http://h/up"),
            ("http://h/up?to=a@b", "http://h/up?..."),
            ("https://key@h/up", "...@h/up"),
            ("https://key:p?w@h/up?a=b", "...@h/up?..."),
        ] {
            assert_eq!(public_url(url), expected);
        }
    }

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
