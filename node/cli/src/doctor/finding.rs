//! Findings of `spine doctor`.

use serde::Serialize;

use crate::print::Row;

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
    /// Advice. Empty if there is no problem.
    pub(super) remedy: &'static str,
}

/// Result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// There is no problem.
    Ok,
    /// The cluster works, but something needs attention.
    Warn,
    /// Something is broken.
    Fail,
}

impl Finding {
    /// Creates a finding without a problem, for all servers.
    pub(super) fn ok(check: &'static str, measured: impl Into<String>) -> Self {
        Self { check, server: String::new(), result: Verdict::Ok, measured: measured.into(), remedy: "" }
    }

    /// Creates a warning.
    pub(super) fn warn(
        check: &'static str,
        server: &str,
        measured: impl Into<String>,
        remedy: &'static str,
    ) -> Self {
        Self { server: server.to_owned(), result: Verdict::Warn, remedy, ..Self::ok(check, measured) }
    }

    /// Something is broken.
    pub(super) fn fail(
        check: &'static str,
        server: &str,
        measured: impl Into<String>,
        remedy: &'static str,
    ) -> Self {
        Self { result: Verdict::Fail, ..Self::warn(check, server, measured, remedy) }
    }
}

impl Row for Finding {
    const HEADER: &'static [&'static str] = &["CHECK", "SERVER", "RESULT", "MEASURED", "WHAT TO DO"];

    fn cells(&self) -> Vec<String> {
        let result = match self.result {
            Verdict::Ok => "ok",
            Verdict::Warn => "warn",
            Verdict::Fail => "FAIL",
        };
        vec![
            self.check.to_owned(),
            self.server.clone(),
            result.to_owned(),
            self.measured.clone(),
            self.remedy.to_owned(),
        ]
    }

    fn is_cut() -> bool {
        false
    }
}
