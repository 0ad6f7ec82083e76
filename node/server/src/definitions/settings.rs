//! Settings of a Consul client's file that have an equivalent in the host agent.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde::de::DeserializeOwned;
use spine_model::{
    names::{folded, shown},
    syntax::{Member, Node},
};

use super::{block::NO_BLOCK, content::Content};
use crate::config::Secret;

/// Settings of a Consul client. A flag or a variable takes precedence over each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientSettings {
    /// Name of the node.
    pub node_name: Option<String>,
    /// Hosts of the servers, without the ports, which are Serf's. An IPv6 address has no brackets.
    pub retry_join: Vec<String>,
    /// Address of the node.
    pub advertise_addr: Option<String>,
    /// Its address for clients of IPv4.
    pub advertise_addr_ipv4: Option<Ipv4Addr>,
    /// Its address for clients of IPv6.
    pub advertise_addr_ipv6: Option<Ipv6Addr>,
    /// Its address for other clusters.
    pub advertise_addr_wan: Option<String>,
    /// Metadata of the node.
    pub node_meta: BTreeMap<String, String>,
    /// Credential of the agent itself.
    pub agent_token: Option<Secret>,
    /// Credential for requests without one.
    pub default_token: Option<Secret>,
    /// Credential for definitions without one.
    pub registration_token: Option<Secret>,
    /// DNS servers for other names.
    pub recursors: Vec<String>,
    /// `domain` and `alt_domain`, without a dot at the end.
    pub domains: Vec<String>,
}

impl ClientSettings {
    /// Adds the settings of a later file. As in Consul, its single values win and lists are joined.
    pub(super) fn merge(&mut self, later: Self) {
        self.node_name = later.node_name.or(self.node_name.take());
        self.advertise_addr = later.advertise_addr.or(self.advertise_addr.take());
        self.advertise_addr_ipv4 = later.advertise_addr_ipv4.or(self.advertise_addr_ipv4);
        self.advertise_addr_ipv6 = later.advertise_addr_ipv6.or(self.advertise_addr_ipv6);
        self.advertise_addr_wan = later.advertise_addr_wan.or(self.advertise_addr_wan.take());
        self.agent_token = later.agent_token.or(self.agent_token.take());
        self.default_token = later.default_token.or(self.default_token.take());
        self.registration_token = later.registration_token.or(self.registration_token.take());
        self.node_meta.extend(later.node_meta);
        extend_unique(&mut self.retry_join, later.retry_join);
        extend_unique(&mut self.recursors, later.recursors);
        extend_unique(&mut self.domains, later.domains);
    }

    /// Consul's names of the settings that are set.
    pub(crate) fn names(&self) -> Vec<&'static str> {
        let all = [
            ("node_name", self.node_name.is_some()),
            ("retry_join", !self.retry_join.is_empty()),
            ("advertise_addr", self.advertise_addr.is_some()),
            ("advertise_addr_ipv4", self.advertise_addr_ipv4.is_some()),
            ("advertise_addr_ipv6", self.advertise_addr_ipv6.is_some()),
            ("advertise_addr_wan", self.advertise_addr_wan.is_some()),
            ("node_meta", !self.node_meta.is_empty()),
            ("acl.tokens.agent", self.agent_token.is_some()),
            ("acl.tokens.default", self.default_token.is_some()),
            ("acl.tokens.config_file_service_registration", self.registration_token.is_some()),
            ("recursors", !self.recursors.is_empty()),
            ("domain", !self.domains.is_empty()),
        ];
        all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }
}

fn extend_unique(list: &mut Vec<String>, more: impl IntoIterator<Item = String>) {
    for item in more {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

/// Reads a key of a file that defines no service and no check.
pub(super) fn read(member: &Member, content: &mut Content) {
    read_below("", member, content);
}

/// `parent` names the blocks around the member, each with a dot after it.
fn read_below(parent: &str, member: &Member, content: &mut Content) {
    if matches!(&member.value, Node::Scalar(value) if value.is_null()) {
        return;
    }
    let name = format!("{parent}{}", shown(&member.key));
    if let Err(problem) = apply(&name, member, content) {
        content.errors.push(format!("line {}: `{name}` {problem}", member.line));
    }
}

fn apply(name: &str, member: &Member, content: &mut Content) -> Result<(), &'static str> {
    const TEMPLATE: &str = "a go-sockaddr template";
    let Content { settings, ignored, .. } = content;
    let text = || {
        typed::<String>(member, "must be a text in quotes")
            .map(|text| Some(text).filter(|text| !text.is_empty()))
    };
    let texts = || typed::<Vec<String>>(member, "must be a list of texts");
    let secret = || text().map(|text| text.and_then(|text| text.parse().ok()));
    let members = || {
        Ok::<_, &str>(member.value.objects().ok_or(NO_BLOCK)?.into_iter().flat_map(|object| &object.members))
    };
    let mut unusable = |what: &str| ignored.push(format!("{name} ({what})"));
    match folded(name).as_str() {
        "nodename" => settings.node_name = text()?,
        "advertiseaddr" => match text()? {
            Some(address) if address.contains("{{") => unusable(TEMPLATE),
            address => settings.advertise_addr = address,
        },
        "advertiseaddripv4" => match text()? {
            Some(address) if address.contains("{{") => unusable(TEMPLATE),
            address => settings.advertise_addr_ipv4 = parsed(address, "must be an IPv4 address")?,
        },
        "advertiseaddripv6" => match text()? {
            Some(address) if address.contains("{{") => unusable(TEMPLATE),
            address => settings.advertise_addr_ipv6 = parsed(address, "must be an IPv6 address")?,
        },
        "advertiseaddrwan" => match text()? {
            Some(address) if address.contains("{{") => unusable(TEMPLATE),
            address => settings.advertise_addr_wan = address,
        },
        "retryjoin" => {
            for address in texts()? {
                if address.contains("{{") {
                    unusable(TEMPLATE);
                } else if address.contains('=') {
                    unusable("a cloud auto-join");
                } else if !address.is_empty() {
                    settings.retry_join.push(host(&address).to_owned());
                }
            }
        }
        "recursors" => {
            for address in texts()? {
                if address.contains("{{") { unusable(TEMPLATE) } else { settings.recursors.push(address) }
            }
        }
        "domain" | "altdomain" => {
            settings.domains.extend(text()?.map(|domain| domain.trim_matches('.').to_ascii_lowercase()));
        }
        "nodemeta" => {
            for entry in members()? {
                settings.node_meta.insert(entry.key.clone(), typed(entry, "must have texts as values")?);
            }
        }
        "acl.tokens.agent" | "aclagenttoken" => settings.agent_token = secret()?,
        "acl.tokens.default" | "acltoken" => settings.default_token = secret()?,
        "acl.tokens.configfileserviceregistration" => settings.registration_token = secret()?,
        "acl" | "acl.tokens" => {
            for inner in members()? {
                read_below(&format!("{name}."), inner, content);
            }
        }
        // Whoever can write a definition file must not be able to allow its programs, too.
        "enablelocalscriptchecks" | "enablescriptchecks" => {
            unusable("only --enable-local-script-checks counts");
        }
        _ => ignored.push(name.to_owned()),
    }
    Ok(())
}

fn typed<T: DeserializeOwned>(member: &Member, problem: &'static str) -> Result<T, &'static str> {
    serde_json::from_value(member.value.to_value()).map_err(|_| problem)
}

fn parsed<T: std::str::FromStr>(
    text: Option<String>,
    problem: &'static str,
) -> Result<Option<T>, &'static str> {
    text.map(|text| text.parse().map_err(|_| problem)).transpose()
}

fn host(address: &str) -> &str {
    if address.parse::<IpAddr>().is_ok() {
        return address;
    }
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, _)) => host,
        None => address.split_once(':').map_or(address, |(host, _)| host),
    }
}
