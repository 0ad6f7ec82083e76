//! Options of `spine init` and `spine join`.

use std::path::PathBuf;

use crate::config::{Options, Secret, Span};

/// Server to set up.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Setup {
    /// Address or DNS name under which other machines reach this one [default: the machine's address]
    #[arg(long, env = "SPINE_ADVERTISE", value_name = "HOST")]
    pub advertise: Option<String>,

    /// Further names and addresses for this server's certificate, such as that of a load balancer
    #[arg(long, env = "SPINE_CERTIFICATE_NAMES", value_name = "HOST,…", value_delimiter = ',')]
    pub certificate_names: Vec<String>,

    /// Lifetime of the certificates that this server signs. They are renewed at half of it [default: 30d]
    #[arg(long, env = "SPINE_CERTIFICATE_LIFETIME", value_name = "DURATION")]
    pub certificate_lifetime: Option<Span>,

    /// Write the settings for the systemd unit, and end
    #[arg(long)]
    pub setup_only: bool,

    /// TOML file with options of the server. They are named like the flags, without the leading dashes
    #[arg(long, env = "SPINE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Options of the server. The data directory defaults to `/var/lib/spine` for root, and to
    /// `~/.local/state/spine/server` for other users.
    #[command(flatten, next_help_heading = "Options of every server")]
    pub options: Options,
}

/// Cluster to found. By default this server founds one alone, and others join it by invitation.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Founding {
    /// File to write the keys to that a restore needs [default: spine-recovery.txt]
    #[arg(long, value_name = "FILE")]
    pub recovery_file: Option<PathBuf>,

    /// File with the secret that `spine init --prepare` has written, or a recovery file. The variable
    /// SPINE_FOUNDING_SECRET takes the secret itself
    #[expect(clippy::doc_markdown, reason = "this is the text of --help")]
    #[arg(long, env = "SPINE_FOUNDING_SECRET_FILE", value_name = "FILE")]
    pub founding_secret_file: Option<PathBuf>,

    /// Founding secret. The file takes precedence.
    #[arg(long, env = "SPINE_FOUNDING_SECRET", hide = true, hide_env_values = true)]
    pub founding_secret: Option<Secret>,

    /// Servers with the same founding secret: their addresses, or a DNS name for all of them. This server joins
    /// their cluster, or founds one with them if none has one
    #[arg(long, env = "SPINE_SERVERS", value_name = "HOST,…", value_delimiter = ',')]
    pub servers: Vec<String>,

    /// Number of servers that found the cluster, with this one
    #[arg(long, env = "SPINE_EXPECT", value_name = "N")]
    pub expect: Option<usize>,

    /// Options in TOML for the case that the data directory has a cluster without identities. This server then
    /// gets none, so one command serves new clusters and such older ones
    #[arg(long, env = "SPINE_FALLBACK_SETTINGS", value_name = "TOML", hide_env_values = true)]
    pub fallback_settings: Option<String>,
}
