//! Declaration of [`Options`], and its parsers.
//!
//! Programs read one address of a port from `http_addr` and its siblings, but a flag or a file may give
//! several. Neither clap nor serde can fill two fields from one option. So both parse a private structure
//! with the same fields, from which the public one is made.

use clap::{ArgMatches, Args, Command, FromArgMatches, Id};
use serde::{Deserialize, Deserializer};

use super::options::{Options, ParsedOptions};

/// Declares `Options` and `ParsedOptions` with the given fields.
macro_rules! options {
    ($($(#[doc = $doc:tt])* #[arg $arg:tt] $(#[serde $serde:tt])? pub $field:ident: $type:ty,)*) => {
        /// Options from one source. `None`: this source doesn't set the option.
        ///
        /// Parsing fills `http_addr` and its siblings. If a flag or a file gives several addresses, the field
        /// has the first, and the others count as long as it stays the same. `http_addrs` and its siblings
        /// are for programs that set several addresses, and take precedence.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Options {
            $($(#[doc = $doc])* pub $field: $type,)*
            /// Address for Consul's HTTP API, the web UI, metrics and readiness.
            pub http_addr: Option<Listen>,
            /// Address for the same services over TLS.
            pub https_addr: Option<Listen>,
            /// Address for the native gRPC API.
            pub grpc_addr: Option<Listen>,
            /// Address for etcd's API.
            pub etcd_addr: Option<Listen>,
            /// Address for DNS.
            pub dns_addr: Option<Listen>,
            /// All parsed addresses of each of these ports, if there are several.
            #[doc(hidden)]
            pub parsed_addrs: [Vec<Listen>; 5],
        }

        #[derive(clap::Args, serde::Deserialize)]
        #[group(id = "Options")]
        #[serde(deny_unknown_fields, rename = "Options", rename_all = "kebab-case")]
        pub(super) struct ParsedOptions {
            $($(#[doc = $doc])* #[arg $arg] $(#[serde $serde])? $field: $type,)*
        }

        impl From<ParsedOptions> for Options {
            fn from(parsed: ParsedOptions) -> Self {
                Self { $($field: parsed.$field,)* ..Self::default() }.with_single_addresses()
            }
        }

        impl Options {
            /// Returns these options. Those that aren't set are taken from `other`.
            #[must_use]
            pub fn or(mut self, mut other: Self) -> Self {
                self.take_missing_addresses(&mut other);
                Self { $($field: self.$field.or(other.$field),)* ..self }
            }
        }
    };
}

pub(super) use options;

impl<'de> Deserialize<'de> for Options {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ParsedOptions::deserialize(deserializer).map(Self::from)
    }
}

impl FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        ParsedOptions::from_arg_matches(matches).map(Self::from)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?.or(std::mem::take(self));
        Ok(())
    }
}

impl Args for Options {
    fn group_id() -> Option<Id> {
        ParsedOptions::group_id()
    }

    fn augment_args(command: Command) -> Command {
        ParsedOptions::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ParsedOptions::augment_args_for_update(command)
    }
}
