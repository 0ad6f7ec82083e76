//! The servers of the cluster.

use spine_proto::v1;

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// The servers of the cluster.
#[derive(Clone, Debug)]
pub struct Members(Caller);

impl Members {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Lists the servers, ordered by name.
    pub async fn list(&self) -> Result<Vec<v1::Member>> {
        Ok(self.overview().await?.members)
    }

    /// Reads the servers, ordered by name, and the feature level in force.
    pub async fn overview(&self) -> Result<v1::ListMembersResponse> {
        let request = v1::ListMembersRequest { consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Asks one member a question through any server. Needs no leader. A server before 0.7.0 refuses it with the code
    /// `unknown_method`.
    pub async fn ask_server(&self, request: v1::AskServerRequest) -> Result<v1::AskServerResponse> {
        self.0.pool.call(Kind::Read, request).await
    }

    /// Removes a server permanently and returns its id. An unsafe removal is rejected unless `force` is set.
    pub async fn remove(&self, name: &str, force: bool) -> Result<u64> {
        let request = v1::RemoveMemberRequest { name: name.to_owned(), force };
        let answer: v1::RemoveMemberResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(answer.id)
    }

    /// Makes the leader transfer leadership to the named voter, or to the one with the most complete log.
    /// Returns the name of the new leader.
    pub async fn transfer_leadership(&self, name: Option<&str>) -> Result<String> {
        let request = v1::TransferLeadershipRequest { name: name.unwrap_or_default().to_owned() };
        let answer: v1::TransferLeadershipResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(answer.name)
    }

    /// Makes one server, the first that answers, leave the cluster permanently and stop. Returns its name.
    pub async fn leave(&self) -> Result<String> {
        let request = v1::LeaveRequest {};
        let answer: v1::LeaveResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(answer.name)
    }

    /// Reads the status of one server, the first that answers.
    pub async fn server_status(&self) -> Result<v1::ServerStatusResponse> {
        let request = v1::ServerStatusRequest {};
        self.0.pool.call(Kind::Read, request).await
    }
}
