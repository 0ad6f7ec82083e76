//! Values of options, and their forms on the command line and in the configuration file.

use std::{fmt, net::IpAddr, str::FromStr, time::Duration};

use serde::{Deserialize, Deserializer, de};
use spine_replica::Malformed;

use super::{Recursor, ServiceTtl};

/// A host name or IP address with a port.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct HostPort {
    /// Host name or IP address. An IPv6 address has no brackets here.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl HostPort {
    /// Creates an address from its parts.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Returns true for a loopback address. A name counts only if it is `localhost`; other names aren't
    /// looked up.
    pub fn is_loopback(&self) -> bool {
        let address = self.host.parse::<IpAddr>();
        address.map_or_else(|_| self.host == "localhost", |address| address.is_loopback())
    }

    /// Returns true for an address that stands for all of the machine, such as 0.0.0.0.
    pub(crate) fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for HostPort {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = || Malformed::new(text, "HOST:PORT");
        let text = text.trim();
        let (host, port) = text.rsplit_once(':').ok_or_else(malformed)?;
        let port = port.parse().map_err(|_| malformed())?;
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = bracketed.unwrap_or(host);
        let plain = bracketed.is_some() || !host.contains(':');
        if host.is_empty() || !plain || host.contains(['/', '[', ']', ' ', '@', '=']) {
            return Err(malformed());
        }
        Ok(Self::new(host, port))
    }
}

/// A value, or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String", bound = "T: FromStr<Err = Malformed>")]
pub enum OrOff<T> {
    /// Switched off.
    Off,
    /// Switched on.
    On(T),
}

/// An address to listen on, or `off`.
pub type Listen = OrOff<HostPort>;

impl<T: FromStr> FromStr for OrOff<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        if text == "off" { Ok(Self::Off) } else { text.parse().map(Self::On) }
    }
}

impl<T> OrOff<T> {
    /// Returns the value, or `None` if it is `off`.
    pub fn on(self) -> Option<T> {
        match self {
            Self::Off => None,
            Self::On(thing) => Some(thing),
        }
    }
}

/// A value, or `always`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String", bound = "T: FromStr<Err = Malformed>")]
pub enum OrAlways<T> {
    /// Always.
    Always,
    /// A value.
    As(T),
}

impl<T: FromStr> FromStr for OrAlways<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        if text == "always" { Ok(Self::Always) } else { text.parse().map(Self::As) }
    }
}

/// A duration, written as `30s`, `1m30s` or `100ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let span = humantime::parse_duration(text);
        span.map(Self).map_err(|_| Malformed::new(text, "a duration such as 30s or 1m30s"))
    }
}

/// A server that forms the cluster on its first start.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Founder {
    /// Its name.
    pub name: String,
    /// Its peer address.
    pub peer: HostPort,
}

impl FromStr for Founder {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = || Malformed::new(text, "NAME=HOST:PORT");
        let text = text.trim();
        let (name, peer) = text.split_once('=').ok_or_else(malformed)?;
        let peer = peer.parse().map_err(|_| malformed())?;
        Ok(Self { name: name.to_owned(), peer })
    }
}

pub(super) fn network(text: &str) -> Result<ipnet::IpNet, ipnet::AddrParseError> {
    text.trim().parse()
}

pub(super) fn size(text: &str) -> Result<u64, Malformed> {
    spine_core::ByteSize::parse(text)
        .map(|size| size.0)
        .ok_or_else(|| Malformed::new(text, "a number of bytes, or a size such as 512MiB or 2GB"))
}

/// Reads a size in the configuration file: a number of bytes, or a string as on the command line.
pub(super) fn size_in_file<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a number of bytes, or a size in quotes such as '512MiB'")]
    enum Size {
        Bytes(u64),
        Text(String),
    }

    match Size::deserialize(value)? {
        Size::Bytes(bytes) => Ok(Some(bytes)),
        Size::Text(text) => size(&text).map(Some).map_err(de::Error::custom),
    }
}

/// Lowest level that is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogLevel {
    /// Failures
    Error,
    /// Also problems that need attention
    Warn,
    /// Also events that matter to an operator
    #[default]
    Info,
    /// Also the causes of events
    Debug,
    /// Also every step
    Trace,
}

impl LogLevel {
    /// Name of the level in a log filter.
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Text for people
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

macro_rules! from_string {
    ($($type:ty),*) => {$(
        impl TryFrom<String> for $type {
            type Error = Malformed;

            fn try_from(text: String) -> Result<Self, Malformed> {
                text.parse()
            }
        }
    )*};
}

from_string!(HostPort, Founder, Span, Recursor, ServiceTtl);

impl<T: FromStr<Err = Malformed>> TryFrom<String> for OrOff<T> {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        text.parse()
    }
}

impl<T: FromStr<Err = Malformed>> TryFrom<String> for OrAlways<T> {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        text.parse()
    }
}

/// Parses a string of the configuration file as on the command line.
pub(super) fn parse_string<'de, D, T>(text: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: fmt::Display>,
{
    let text = String::deserialize(text)?;
    text.parse().map(Some).map_err(de::Error::custom)
}
