//! Findings as `spine doctor` prints them.

use serde::Serialize;
use spine_core::Status;
pub(super) use spine_registry::status::Finding;

/// Finding in JSON or YAML.
#[derive(Serialize)]
pub(crate) struct FindingRow<'a> {
    check: &'a str,
    server: &'a str,
    result: Verdict,
    measured: &'a str,
    remedy: &'a str,
}

/// Status of a finding, in the order of the attention that it needs.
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

impl<'a> From<&'a Finding> for FindingRow<'a> {
    fn from(finding: &'a Finding) -> Self {
        let Finding { subject, server, text, remedy, .. } = finding;
        Self { check: subject, server, result: Verdict::of(finding), measured: text, remedy }
    }
}

impl Verdict {
    pub(super) fn of(finding: &Finding) -> Self {
        match finding.status {
            Some(Status::Passing) => Self::Ok,
            None => Self::Unknown,
            Some(Status::Warning) => Self::Warn,
            Some(Status::Critical) => Self::Fail,
        }
    }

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
