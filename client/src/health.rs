//! Health checks.

use std::time::Duration;

use spine_proto::v1::{self, list_checks_request::Of};

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// Reads health checks and reports their status.
#[derive(Clone, Debug)]
pub struct Health(Caller);

/// Selection of checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckScope {
    /// All checks.
    All,
    /// Checks of a node and of all instances on it.
    Node(String),
    /// Checks of all instances of a service.
    Service(String),
}

impl Health {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Reports the status of a TTL check, which is looked up on the agent's host and on the nodes of all
    /// servers. Repeating the same status is a heartbeat.
    pub async fn report(
        &self,
        check: &str,
        status: v1::Status,
        output: &str,
    ) -> Result<v1::UpdateCheckResponse> {
        self.report_with(v1::UpdateCheckRequest {
            node: String::new(),
            check: check.to_owned(),
            status: status.into(),
            output: output.to_owned(),
        })
        .await
    }

    /// Reports the status of a TTL check, with a request that can name its node.
    pub async fn report_with(&self, request: v1::UpdateCheckRequest) -> Result<v1::UpdateCheckResponse> {
        let is_on_server = self.0.pool.server_instances().has_check(&request.check);
        self.0.pool.for_instance(&request.node, is_on_server).call_numbered(request).await
    }

    /// Reads the state of the mass-failure hold: whether it is active, and the longest time that it lasts.
    pub async fn hold(&self) -> Result<v1::GetHoldResponse> {
        let request = v1::GetHoldRequest { consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Ends the mass-failure hold. Returns the number of instances that were held.
    pub async fn release_hold(&self) -> Result<u64> {
        let released = self.0.pool.call_numbered(v1::ReleaseHoldRequest {}).await?;
        Ok(released.suspects)
    }

    /// Sets the longest time that a mass failure is held in the cluster. Zero disables the hold.
    pub async fn set_hold_limit(&self, limit: Duration) -> Result<()> {
        let request =
            v1::SetHoldLimitRequest { limit_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX) };
        self.0.pool.call_numbered(request).await.map(drop)
    }

    /// Reads checks, ordered by node and id.
    pub async fn checks(&self, scope: CheckScope) -> Result<Vec<v1::Check>> {
        self.checks_where(scope, "").await
    }

    /// Reads the checks that match a filter, such as `Output contains "timeout"`. See
    /// [`Catalog`](crate::Catalog) for filters.
    pub async fn checks_where(&self, scope: CheckScope, filter: &str) -> Result<Vec<v1::Check>> {
        let of = match scope {
            CheckScope::All => None,
            CheckScope::Node(node) => Some(Of::Node(node)),
            CheckScope::Service(service) => Some(Of::Service(service)),
        };
        let mut request = v1::ListChecksRequest {
            of,
            filter: filter.to_owned(),
            consistency: self.0.consistency(),
            ..v1::ListChecksRequest::default()
        };
        let mut all: Vec<v1::Check> = Vec::new();
        loop {
            let page: v1::ListChecksResponse = self.0.pool.call(Kind::Read, request.clone()).await?;
            all.extend(page.checks);
            if !page.more {
                return Ok(all);
            }
            request.after = all.last().and_then(key);
        }
    }
}

fn key(check: &v1::Check) -> Option<v1::CheckKey> {
    Some(v1::CheckKey { node: check.node.clone(), id: check.definition.as_ref()?.id.clone() })
}
