//! Options of a sync, and the names that follow from them.

use std::{fmt, str::FromStr, time::Duration};

/// Prefix of the keys of all syncs.
pub(crate) const KEY_PREFIX: &str = "spine/sync/";
/// Namespaces that `--all` leaves out.
const SYSTEM_NAMESPACES: [&str; 2] = ["kube-system", "kube-public"];
/// A node's name is one label in DNS, which has up to 63 characters with `k8s-`.
const NAME_BYTES: usize = 59;

/// Options of a sync.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Name of the Kubernetes cluster in Spine.
    pub name: SyncName,
    /// True if Services without the annotation `service-sync` are copied too.
    pub all: bool,
    /// Namespaces whose Services are copied. Empty: all.
    pub namespaces: Vec<String>,
    /// Names that namespaces may take beside their default ones.
    pub allowed_names: Vec<AllowedName>,
    /// Time without a sync after which all instances are critical. `None`: they keep their status.
    pub keep: Option<Duration>,
}

impl Settings {
    pub(crate) fn covers(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|given| given == namespace)
    }

    /// True if Services of a namespace are copied unless their annotation says otherwise.
    pub(crate) fn copies_by_default(&self, namespace: &str) -> bool {
        self.all && (!self.namespaces.is_empty() || !SYSTEM_NAMESPACES.contains(&namespace))
    }

    pub(crate) fn allows(&self, namespace: &str, name: &str) -> bool {
        self.allowed_names.iter().any(|allowed| allowed.namespace == namespace && allowed.matches(name))
    }
}

/// Name of a Kubernetes cluster in Spine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncName(String);

impl SyncName {
    /// Node that all its instances belong to.
    pub fn node(&self) -> String {
        format!("k8s-{self}")
    }

    /// Rules that its token needs.
    pub fn policy(&self) -> String {
        let node = self.node();
        format!(
            "node \"{node}\" {{ policy = \"write\" }}\n\
             key_prefix \"{KEY_PREFIX}{self}/\" {{ policy = \"write\" }}\n\
             service_prefix \"\" {{ policy = \"write\" }}\n\
             # To see whether a name has instances on other nodes.\n\
             node_prefix \"\" {{ policy = \"read\" }}\n"
        )
    }

    pub(crate) fn lock(&self) -> String {
        format!("{KEY_PREFIX}{self}/lock")
    }

    pub(crate) fn report_key(&self) -> String {
        format!("{KEY_PREFIX}{self}/status")
    }
}

impl FromStr for SyncName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() <= NAME_BYTES && is_label(text) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!("give up to {NAME_BYTES} lower-case letters, digits and hyphens, such as prod"))
    }
}

impl fmt::Display for SyncName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Name, or prefix of names, that the Services of one namespace may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedName {
    namespace: String,
    /// In lower case, because the catalog ignores the case of names.
    pattern: String,
}

impl AllowedName {
    fn matches(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        self.pattern.strip_suffix('*').map_or(name == self.pattern, |prefix| name.starts_with(prefix))
    }
}

impl FromStr for AllowedName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_pattern = |text: &str| {
            !text.is_empty() && !text.strip_suffix('*').unwrap_or(text).contains(['*', ',', '=', ' '])
        };
        let (namespace, pattern) =
            text.split_once('=').filter(|(_, pattern)| is_pattern(pattern.trim())).ok_or(
                "give a namespace and a name or a prefix with * at its end, such as shop=api or shop=pay-*",
            )?;
        Ok(Self { namespace: parse_namespace(namespace)?, pattern: pattern.trim().to_ascii_lowercase() })
    }
}

/// Parses the name of a namespace.
pub fn parse_namespace(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned())
        .filter(|text| is_label(text))
        .ok_or("give the whole name of a namespace, such as shop")
}

fn is_label(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !text.is_empty() && text.chars().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-')
}
