//! Findings of `spine doctor`.

use serde::Serialize;

/// Result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// Name of the check.
    pub(super) check: &'static str,
    /// Server that it applies to. Empty: all servers.
    pub(super) server: String,
    /// Result of the check.
    pub(super) result: Verdict,
    /// Measured values.
    pub(super) measured: String,
    /// Advice. Empty if there is no problem, or if another finding has it.
    pub(super) remedy: String,
}

/// Result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// There is no problem.
    Ok,
    /// It couldn't be measured.
    Unknown,
    /// The cluster works, but something needs attention.
    Warn,
    /// Something is broken.
    Fail,
}

impl Finding {
    /// Creates a finding without a problem, for all servers.
    pub(super) fn ok(check: &'static str, measured: impl Into<String>) -> Self {
        Self {
            check,
            server: String::new(),
            result: Verdict::Ok,
            measured: measured.into(),
            remedy: String::new(),
        }
    }

    /// Creates a warning.
    pub(super) fn warn(
        check: &'static str,
        server: &str,
        measured: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            server: server.to_owned(),
            result: Verdict::Warn,
            remedy: remedy.into(),
            ..Self::ok(check, measured)
        }
    }

    /// Creates a finding that says why something couldn't be measured.
    pub(super) fn unknown(
        check: &'static str,
        server: &str,
        measured: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { result: Verdict::Unknown, ..Self::warn(check, server, measured, remedy) }
    }

    /// Creates a finding for a check without data. Another finding has the cause and the advice.
    pub(super) fn unmeasured(check: &'static str, measured: impl Into<String>) -> Self {
        Self::unknown(check, "", measured, "")
    }

    /// Creates a finding about something that is broken.
    pub(super) fn fail(
        check: &'static str,
        server: &str,
        measured: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { result: Verdict::Fail, ..Self::warn(check, server, measured, remedy) }
    }
}

impl Verdict {
    /// Word for people. A failure stands out.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unknown => "unknown",
            Self::Warn => "warn",
            Self::Fail => "FAIL",
        }
    }
}
