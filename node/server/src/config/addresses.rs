//! Addresses on which a port listens.

use std::{fmt, iter, mem};

use serde::{
    Deserialize, Deserializer,
    de::{self, SeqAccess, Visitor, value::SeqAccessDeserializer},
};

use super::{ConfigError, HostPort, Listen, Options, OrOff, defaults, invalid};

/// Addresses to listen on, and the one that others should use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Address to listen on. Of several it is the first that isn't a loopback address, if there is one.
    pub bind: HostPort,
    /// The other addresses to listen on.
    pub further: Vec<HostPort>,
    /// Address for clients and other servers, if it differs.
    pub advertise: Option<HostPort>,
}

impl Endpoint {
    /// Endpoint with one address.
    pub(crate) fn at(bind: HostPort) -> Self {
        Self { bind, further: Vec::new(), advertise: None }
    }

    /// Returns true if only this machine can connect.
    pub fn is_loopback(&self) -> bool {
        self.binds().all(HostPort::is_loopback)
    }

    /// All addresses to listen on.
    pub(crate) fn binds(&self) -> impl Iterator<Item = &HostPort> {
        iter::once(&self.bind).chain(&self.further)
    }

    /// Host under which other machines reach it, if the addresses name one.
    pub(crate) fn reachable_host(&self) -> Option<&str> {
        let address = self.advertise.as_ref().unwrap_or(&self.bind);
        (!address.is_loopback() && !address.is_unspecified()).then_some(&address.host)
    }
}

/// Fields of [`Options`] that give the addresses of one port.
struct PortFields<'a> {
    single: &'a mut Option<Listen>,
    list: &'a mut Option<Vec<Listen>>,
    parsed: &'a mut Vec<Listen>,
}

impl Options {
    fn ports(&mut self) -> impl Iterator<Item = PortFields<'_>> {
        let fields = [
            (&mut self.http_addr, &mut self.http_addrs),
            (&mut self.https_addr, &mut self.https_addrs),
            (&mut self.grpc_addr, &mut self.grpc_addrs),
            (&mut self.etcd_addr, &mut self.etcd_addrs),
            (&mut self.dns_addr, &mut self.dns_addrs),
        ];
        iter::zip(fields, &mut self.parsed_addrs).map(|((single, list), parsed)| PortFields {
            single,
            list,
            parsed,
        })
    }

    /// Moves parsed addresses from the lists to the fields that programs read. An empty list stays, and is
    /// refused later.
    pub(super) fn with_single_addresses(mut self) -> Self {
        for port in self.ports() {
            let Some(list) = port.list.take_if(|list| !list.is_empty()) else { continue };
            *port.single = list.first().cloned();
            if list.len() > 1 {
                *port.parsed = list;
            }
        }
        self
    }

    /// Moves all addresses into the lists. Only those are read afterwards.
    pub(crate) fn with_address_lists(mut self) -> Self {
        for port in self.ports() {
            let parsed = mem::take(port.parsed);
            if let Some(single) = port.single.take() {
                // A program that has replaced the first address means to replace all.
                port.list.get_or_insert(if parsed.first() == Some(&single) { parsed } else { vec![single] });
            }
        }
        self
    }

    /// Takes the addresses of the ports for which these options have none, and clears the lists of `other`.
    pub(super) fn take_missing_addresses(&mut self, other: &mut Self) {
        for (own, other) in iter::zip(self.ports(), other.ports()) {
            let list = other.list.take();
            if own.single.is_none() && own.list.is_none() {
                *own.single = other.single.take();
                *own.list = list;
                *own.parsed = mem::take(other.parsed);
            }
        }
    }
}

/// Endpoint of the addresses that an option gives. Without any, it is `default_port` on loopback, or off.
pub(super) fn endpoint(
    option: &'static str,
    given: Option<&[Listen]>,
    default_port: Option<u16>,
) -> Result<Option<Endpoint>, ConfigError> {
    let given = match given {
        None => return Ok(default_port.map(|port| Endpoint::at(HostPort::new(defaults::BIND_HOST, port)))),
        Some([]) => return Err(invalid(option, "the list is empty; give an address, or `off`")),
        Some([OrOff::Off]) => return Ok(None),
        Some(given) => given,
    };
    let addresses: Option<Vec<_>> = given.iter().cloned().map(OrOff::on).collect();
    let mut further =
        addresses.ok_or_else(|| invalid(option, "`off` is one of several values; give it alone"))?;
    // Clients on other machines are told this address, unless another one is advertised.
    let bind = further.remove(further.iter().position(|address| !address.is_loopback()).unwrap_or(0));
    Ok(Some(Endpoint { bind, further, advertise: None }))
}

/// Adds the address that an option advertises.
pub(super) fn advertised(
    endpoint: Option<Endpoint>,
    option: &'static str,
    advertise: Option<&HostPort>,
) -> Result<Option<Endpoint>, ConfigError> {
    if endpoint.is_none() && advertise.is_some() {
        return Err(invalid(option, "the listener is off, so there is no address to advertise"));
    }
    Ok(endpoint.map(|endpoint| Endpoint { advertise: advertise.cloned(), ..endpoint }))
}

/// Reads addresses in the configuration file: a list, or a string as on the command line.
pub(super) fn addresses_in_file<'de, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<Vec<Listen>>, D::Error> {
    // An untagged enum would lose the error of a malformed address.
    struct Addresses;

    impl<'de> Visitor<'de> for Addresses {
        type Value = Vec<Listen>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an address in quotes, or a list of them")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            text.split(',').map(|address| address.parse().map_err(E::custom)).collect()
        }

        fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(list))
        }
    }

    value.deserialize_any(Addresses).map(Some)
}
