//! Execution of prepared queries.

use spine_proto::v1;

use crate::{
    Client,
    error::{Kind, Result},
    pool::Caller,
};

/// Executes prepared queries. [`Objects`](crate::Objects) stores them.
#[derive(Clone, Debug)]
pub struct Queries(Caller);

impl Client {
    /// Execution of prepared queries.
    pub fn queries(&self) -> Queries {
        Queries(self.kv.caller().clone())
    }
}

impl Queries {
    /// Finds the healthy instances of a query, in the order in which to try them. `name` is its id, or a name to
    /// which it answers. `None` if there is no such query.
    pub async fn execute(&self, name: &str) -> Result<Option<v1::QueryExecution>> {
        self.execute_with(v1::ExecuteQueryRequest { name: name.to_owned(), ..Default::default() }).await
    }

    /// Executes a query with all options of the request message. Uses the client's consistency unless the
    /// request sets one.
    pub async fn execute_with(
        &self,
        mut request: v1::ExecuteQueryRequest,
    ) -> Result<Option<v1::QueryExecution>> {
        if request.consistency == 0 {
            request.consistency = self.0.consistency();
        }
        Ok(self.0.pool.call(Kind::Read, request).await?.execution)
    }

    /// Reads the query that answers to a name, with the references of a template replaced. `None` if there is
    /// none.
    pub async fn explain(&self, name: &str) -> Result<Option<v1::ExplainedQuery>> {
        let request = v1::ExplainQueryRequest { name: name.to_owned(), consistency: self.0.consistency() };
        Ok(self.0.pool.call(Kind::Read, request).await?.query)
    }
}
