//! Log, metrics and traces of a server.
//!
//! The log goes to standard error as text or JSON, with one line for each event. `RUST_LOG` sets its filter.
//! [`metrics`] has all series in one table, [`count`] counts the requests of the ports, and [`recent`] keeps
//! the newest log lines for `spine debug`. Clients follow the log through [`follow`].

pub mod count;
mod escape;
pub mod metrics;
mod monitor;
pub mod recent;
mod sink;
pub(crate) mod traces;

use std::{
    io::{self, IsTerminal},
    sync::OnceLock,
};

use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    fmt::{self, MakeWriter},
    layer::SubscriberExt,
    reload,
    util::SubscriberInitExt,
};

pub use self::monitor::{LineFormat, LogLines};
use self::{
    escape::{EscapedFields, EscapedJson},
    monitor::Followers,
    recent::Recent,
    sink::LogSink,
};
use crate::config::{LogFormat, LogLevel};

/// Newest log lines of this process. They are global, like the log itself.
static RECENT: OnceLock<Recent> = OnceLock::new();

/// Newest lines of this process's log, the oldest first. Empty if [`init_logging`] wasn't called.
pub(crate) fn recent_lines() -> Vec<String> {
    RECENT.get().map_or_default(Recent::lines)
}

/// Filter that is added to the level if `RUST_LOG` isn't set. openraft logs each election at level info, and
/// a server that doesn't respond with each heartbeat. Spine's leader logs a lost server once instead.
const FILTER: &str = "openraft=warn,openraft::core::heartbeat=error,openraft::replication=error,\
                      openraft::engine::handler::replication_handler=error,sled=warn,h2=warn,hyper=warn";

/// Handles that change the filters of the log.
static FILTERS: OnceLock<Filters> = OnceLock::new();

struct Filters {
    /// Filter of the lines that this process writes and keeps.
    own: reload::Handle<EnvFilter, Registry>,
    /// Filter of the lines that clients follow.
    followed: reload::Handle<EnvFilter, Registry>,
}

fn filter(level: LogLevel) -> Result<EnvFilter, InvalidFilter> {
    match std::env::var(EnvFilter::DEFAULT_ENV) {
        Ok(said) if !said.is_empty() => {
            EnvFilter::try_new(&said).map_err(|source| InvalidFilter { said, problem: source.to_string() })
        }
        _ => Ok(EnvFilter::new(format!("{},{FILTER}", level.name()))),
    }
}

/// Changes the lowest level that is logged. `RUST_LOG` takes precedence.
pub fn set_level(level: LogLevel) {
    if let (Some(filters), Ok(filter)) = (FILTERS.get(), filter(level)) {
        // This fails only if the log has ended.
        let _ = filters.own.reload(filter);
    }
}

/// Clients that follow the log of this process.
static FOLLOWERS: OnceLock<Followers> = OnceLock::new();

/// Follows this process's log from now on, at a level that doesn't depend on the log's own. `None` if there
/// are too many clients that do.
pub fn follow(level: tracing::Level, format: LineFormat) -> Option<LogLines> {
    FOLLOWERS.get_or_init(Followers::default).follow(level, format, |level| {
        let filter =
            level.map_or_else(|| EnvFilter::new("off"), |level| EnvFilter::new(format!("{level},{FILTER}")));
        if let Some(filters) = FILTERS.get() {
            // This fails only if the log has ended.
            let _ = filters.followed.reload(filter);
        }
    })
}

/// Starts the log. Only the first call in a process has an effect.
///
/// # Errors
/// `RUST_LOG` is not a filter.
pub fn init_logging(level: LogLevel, format: LogFormat) -> Result<(), InvalidFilter> {
    let (own_filter, own) = reload::Layer::new(filter(level)?);
    let (followed_filter, followed) = reload::Layer::new(EnvFilter::new("off"));
    let sink = LogSink::start(io::stderr());
    let recent = text_layer(RECENT.get_or_init(Recent::default).clone(), false);
    let followers = FOLLOWERS.get_or_init(Followers::default);
    let text = text_layer(followers.writer(LineFormat::Text), false);
    let json = json_layer(followers.writer(LineFormat::Json));
    let written = match format {
        LogFormat::Text => text_layer(sink, io::stderr().is_terminal()).boxed(),
        LogFormat::Json => json_layer(sink).boxed(),
    };
    let layers = [
        recent.and_then(written).with_filter(own_filter).boxed(),
        text.and_then(json).with_filter(followed_filter).boxed(),
    ];
    // Tests start several servers in one process. The log of the first one is enough then.
    let installed = tracing_subscriber::registry().with(Vec::from(layers)).try_init();
    if installed.is_ok() {
        let _ = FILTERS.set(Filters { own, followed });
    }
    Ok(())
}

fn text_layer<W>(writer: W, has_colours: bool) -> impl Layer<Registry>
where
    W: for<'w> MakeWriter<'w> + 'static,
{
    fmt::layer().with_ansi(has_colours).fmt_fields(EscapedFields).with_writer(writer)
}

fn json_layer<W>(writer: W) -> impl Layer<Registry>
where
    W: for<'w> MakeWriter<'w> + 'static,
{
    fmt::layer().json().flatten_event(true).map_event_format(EscapedJson).with_writer(writer)
}

/// `RUST_LOG` is not a filter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("RUST_LOG={said:?}: {problem}")]
pub struct InvalidFilter {
    said: String,
    problem: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_puts_a_line_end_or_an_escape_code_into_the_log() {
        let is_unsafe = |c: &char| c.is_control() || ['\u{2028}', '\u{2029}'].contains(c);
        // One character at a time, because the buffer cuts long lines.
        for sent in ('\0'..'\u{3000}').filter(is_unsafe).map(|c| format!("{c}ä\"end")) {
            let (text, json) = (Recent::default(), Recent::default());
            let layers = text_layer(text.clone(), false).and_then(json_layer(json.clone()));
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layers), || {
                let _span = tracing::warn_span!("request", of = %sent).entered();
                tracing::warn!(shown = %sent, plain = sent, "{sent}");
            });
            let (text, json) = (text.lines().remove(0), json.lines().remove(0));
            for line in [&text, &json] {
                assert!(!line.chars().any(|c| is_unsafe(&c)), "{line:?}");
                assert!(line.matches('ä').count() >= 4, "{line}");
            }
            assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["shown"], sent);
        }
    }
}
