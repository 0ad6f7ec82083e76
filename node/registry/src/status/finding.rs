//! Statements on the cluster, for the overview and for `spine doctor`.

use spine_core::Status;

/// Statement on one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Subject, such as `backups`.
    pub subject: &'static str,
    /// Server that it applies to. Empty: all servers.
    pub server: String,
    /// Assessment. `None` if it is unknown.
    pub status: Option<Status>,
    /// Text in lower case, without a full stop.
    pub text: String,
    /// Advice, in the same form. Empty if the text needs none, or if another finding has it.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding for all servers, without advice.
    pub fn new(subject: &'static str, status: impl Into<Option<Status>>, text: impl Into<String>) -> Self {
        Self {
            subject,
            server: String::new(),
            status: status.into(),
            text: text.into(),
            remedy: String::new(),
        }
    }

    /// Adds advice.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// Creates a finding without a problem, for all servers.
    pub fn ok(subject: &'static str, text: impl Into<String>) -> Self {
        Self::new(subject, Status::Passing, text)
    }

    /// Creates a finding for a subject without data. Another finding has the cause and the advice.
    pub fn unmeasured(subject: &'static str, text: impl Into<String>) -> Self {
        Self::new(subject, None, text)
    }

    /// Creates a finding that says why something couldn't be measured.
    pub fn unknown(
        subject: &'static str,
        server: &str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { server: server.to_owned(), ..Self::unmeasured(subject, text).with_remedy(remedy) }
    }

    /// Creates a finding on something that needs attention, although the cluster works.
    pub fn warn(
        subject: &'static str,
        server: &str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { status: Some(Status::Warning), ..Self::unknown(subject, server, text, remedy) }
    }

    /// Creates a finding on something that is broken.
    pub fn fail(
        subject: &'static str,
        server: &str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { status: Some(Status::Critical), ..Self::unknown(subject, server, text, remedy) }
    }

    /// Text with its advice.
    pub fn sentence(&self) -> String {
        if self.remedy.is_empty() { self.text.clone() } else { format!("{}; {}", self.text, self.remedy) }
    }
}
