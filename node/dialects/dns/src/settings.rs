//! Settings of the DNS interface.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc, time::Duration};

use hickory_proto::rr::Name;
use spine_registry::registry::Credential;

/// Settings of the DNS interface.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Domains whose names are answered. An answer uses the domain of its question.
    pub domains: Vec<Domain>,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// True if instances with warnings are left out, too.
    pub only_passing: bool,
    /// Times for which clients may keep the answers about services.
    pub service_ttls: ServiceTtls,
    /// Time for which clients may keep the answers about nodes.
    pub node_ttl: Duration,
    /// True if the caller can pass questions about other names to a recursor.
    pub has_recursors: bool,
    /// True if an answer with only some of a service's addresses asks the client to use TCP, where it gets
    /// all of them.
    pub truncate: bool,
    /// Credential with which the registry is read. Without it, the anonymous token's rights decide.
    pub credential: Option<Credential>,
}

impl Settings {
    /// Settings with the domains `consul` and `spine`, and without caching.
    pub fn new(datacenter: &str) -> Self {
        Self {
            domains: ["consul", "spine"].map(|domain| domain.parse().expect("both are valid domains")).into(),
            datacenter: datacenter.into(),
            only_passing: false,
            service_ttls: ServiceTtls::default(),
            node_ttl: Duration::ZERO,
            has_recursors: false,
            truncate: false,
            credential: None,
        }
    }
}

/// Domain whose names are answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain(pub(super) Name);

/// A text that is no domain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a domain such as consul or sd.example.com")]
pub struct DomainError(String);

impl FromStr for Domain {
    type Err = DomainError;

    fn from_str(text: &str) -> Result<Self, DomainError> {
        let wrong = || DomainError(text.to_owned());
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let domain = text.trim_end_matches('.');
        if domain.is_empty() || !domain.chars().all(plain) || domain.split('.').any(str::is_empty) {
            return Err(wrong());
        }
        let labels = domain.split('.').map(str::as_bytes);
        Name::from_labels(labels).map(Self).map_err(|_| wrong())
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.to_ascii().trim_end_matches('.'))
    }
}

/// Times for which clients may keep the answers about services. A name that ends with `*` stands for all
/// services that begin like it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceTtls(BTreeMap<String, Duration>);

impl ServiceTtls {
    /// Names with their times.
    pub fn entries(&self) -> Vec<(String, Duration)> {
        self.0.clone().into_iter().collect()
    }

    /// Time for a service: that of its name, or else of the longest beginning.
    pub fn of(&self, service: &str) -> Duration {
        let service = service.to_ascii_lowercase();
        if let Some(ttl) = self.0.get(&service) {
            return *ttl;
        }
        let mut beginnings = (0..=service.len()).rev().filter_map(|end| service.get(..end));
        beginnings.find_map(|beginning| self.0.get(&format!("{beginning}*"))).copied().unwrap_or_default()
    }
}

impl fmt::Display for ServiceTtls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.iter().map(|(name, ttl)| format!("{name}={ttl:?}"));
        let shown: Vec<_> = shown.collect();
        f.write_str(if shown.is_empty() { "0s".to_owned() } else { shown.join(",") }.as_str())
    }
}

impl FromIterator<(String, Duration)> for ServiceTtls {
    fn from_iter<I: IntoIterator<Item = (String, Duration)>>(ttls: I) -> Self {
        let ttls = ttls.into_iter();
        Self(ttls.map(|(name, ttl)| (name.to_ascii_lowercase(), ttl)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_beginning_gives_the_time_of_a_service() {
        let ttls = [("*", 1), ("web*", 2), ("web-api", 3)]
            .map(|(name, seconds)| (name.to_owned(), Duration::from_secs(seconds)));
        let ttls = ServiceTtls::from_iter(ttls);
        let of = |service| ttls.of(service).as_secs();
        assert_eq!([of("db"), of("web"), of("Web-x"), of("web-API"), of("web-api2")], [1, 2, 2, 3, 2]);
        assert_eq!(ServiceTtls::default().of("db"), Duration::ZERO);
    }

    #[test]
    fn a_domain_has_labels_of_plain_letters() {
        for (given, shown) in [("consul", "consul"), ("sd.example.com.", "sd.example.com")] {
            assert_eq!(given.parse::<Domain>().unwrap().to_string(), shown);
        }
        let long = "x".repeat(64);
        for wrong in ["", ".", "a..b", "a b", "ä", &long] {
            assert!(wrong.parse::<Domain>().is_err(), "{wrong:?}");
        }
    }
}
