//! Reasons for which a service or a node isn't passing.

use spine_core::{Endpoint, Failure, NodeName, ServiceName, ServiceSummary, Severity, WallTime};

use super::Condition;
use crate::{
    reach::{calls::Call, outages::Outage},
    shell,
};

/// Reason for which a service or a node isn't passing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Service or node against which it counts.
    pub subject: Subject,
    /// Condition that it gives its subject.
    pub condition: Condition,
    /// Kind, with what only that kind has.
    pub kind: ProblemKind,
    /// Cause in lower case, or the output of a check.
    pub cause: String,
    /// Command that mends it, or that shows more. Empty for most checks, whose output is all that is known.
    pub remedy: String,
}

/// Service or node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// Service, with its sidecars.
    Service(ServiceName),
    /// Node.
    Node(NodeName),
}

/// Kind of problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// A check of the subject fails, or it is in maintenance.
    Check(Failure),
    /// The same for the node of one of the service's instances.
    NodeCheck(Failure),
    /// Calls to the service miss its instances.
    Outage,
    /// Intentions deny its calls to this service.
    DeniedCall(ServiceName),
    /// The node is a server with which the leader has lost contact.
    LostServer,
}

impl Subject {
    /// Name of the service. `None` for a node.
    pub fn service(&self) -> Option<&ServiceName> {
        match self {
            Self::Service(name) => Some(name),
            Self::Node(_) => None,
        }
    }

    /// Form in which subjects are compared: the names of services ignore case.
    pub(super) fn folded(&self) -> Self {
        self.service().map_or_else(|| self.clone(), |name| Self::Service(name.folded()))
    }

    /// Its condition in one word. A node isn't called down, because it may run although its check is critical.
    pub fn state(&self, condition: Condition) -> &'static str {
        match (self, condition) {
            (Self::Service(_), Condition::Warning) => "degraded",
            (Self::Service(_), Condition::Critical) => "down",
            _ => condition.as_str(),
        }
    }
}

impl Problem {
    /// Its effect in one word.
    pub fn state(&self) -> &'static str {
        self.subject.state(self.condition)
    }

    /// Check that fails.
    pub fn check(&self) -> Option<&Failure> {
        match &self.kind {
            ProblemKind::Check(failure) | ProblemKind::NodeCheck(failure) => Some(failure),
            ProblemKind::Outage | ProblemKind::DeniedCall(_) | ProblemKind::LostServer => None,
        }
    }

    pub(super) fn of_check(failure: Failure, now: WallTime) -> Self {
        let subject =
            failure.service.clone().map_or_else(|| Subject::Node(failure.node.clone()), Subject::Service);
        let (mut cause, mut remedy) = (failure.output.to_string(), String::new());
        if let Some(service) = subject.service()
            && failure.severity != Severity::Maintenance
            && failure.credential_end.is_some_and(|end| end <= now)
        {
            cause = format!(
                "its sidecar may lack a credential: the one that registered it has ended. Its check: {cause}"
            );
            remedy = shell::spine("app", &[service.as_str()], &[("out", "TOKEN_FILE_OF_THE_SIDECAR")]);
        }
        Self { subject, condition: failure.severity.into(), kind: ProblemKind::Check(failure), cause, remedy }
    }

    /// Problem of a service whose instance or sidecar `endpoint` is on a node with a failing check.
    pub(super) fn of_node_check(
        node: &Failure,
        endpoint: &Endpoint,
        own: &ServiceSummary,
        condition: Condition,
    ) -> Self {
        let instance = &endpoint.instance.service;
        let failure = Failure {
            service: Some(own.name.clone()),
            instance: Some(instance.id.clone()),
            instance_service: Some(instance.name.clone()),
            unhealthy: own.unhealthy(),
            registered: own.instances(),
            ..node.clone()
        };
        let (subject, cause) = (Subject::Service(own.name.clone()), node.output.to_string());
        Self { subject, condition, kind: ProblemKind::NodeCheck(failure), cause, remedy: String::new() }
    }

    /// The caller goes on serving its own callers, so it is only degraded.
    pub(super) fn of_denied(Call { service, caller }: Call) -> Self {
        Self {
            cause: format!("the intentions deny its calls to {service}"),
            remedy: shell::spine("intention write", &[caller.as_str(), service.as_str()], &[]) + " --allow",
            subject: Subject::Service(caller),
            condition: Condition::Warning,
            kind: ProblemKind::DeniedCall(service),
        }
    }

    pub(super) fn of_lost_server(name: NodeName) -> Self {
        Self {
            subject: Subject::Node(name),
            condition: Condition::Critical,
            kind: ProblemKind::LostServer,
            cause: "the leader has lost contact with this server".to_owned(),
            remedy: shell::spine("doctor", &[], &[]),
        }
    }
}

impl From<Outage> for Problem {
    fn from(Outage { service, cause, remedy, is_partial }: Outage) -> Self {
        let condition = if is_partial { Condition::Warning } else { Condition::Critical };
        Self { subject: Subject::Service(service), condition, kind: ProblemKind::Outage, cause, remedy }
    }
}
