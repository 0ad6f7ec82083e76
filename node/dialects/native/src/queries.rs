//! Execution of prepared queries.

use spine_core::{ExecutePreparedQuery, Execution, NodeName, PreparedQuery, Query, ResolvePreparedQuery};
use spine_proto::v1::{self, queries_server::Queries};
use spine_registry::{Context, Error, Read, execution, link::LinkHealth};
use tonic::{Request, Response, Status};

use super::{Api, HOST, consistency, encode, page, registration::encode::pairs};

#[tonic::async_trait]
impl Queries for Api {
    async fn execute_query(
        &self,
        request: Request<v1::ExecuteQueryRequest>,
    ) -> Result<Response<v1::ExecuteQueryResponse>, Status> {
        // It only orders the instances, so it needs no proof.
        let host = request.metadata().get(HOST).and_then(|host| NodeName::parse(host.to_str().ok()?).ok());
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        execution::check_name(&request.name).map_err(Error::from)?;
        let status = self.registry.status();
        let query = ExecutePreparedQuery {
            name: request.name.into(),
            near: request.near.into(),
            only_passing: request.passing_only,
            client: execution::client_ip(&cx),
            seed: self.draw.number(&status),
            agent: host.unwrap_or(status.name),
            datacenter: status.datacenter,
            wall: self.registry.newest_view(&cx).wall(),
        };
        let wall = query.wall;
        let (found, mut header) = self.ask_compiling(&cx, query).await?;
        if let Some(link) = found.as_ref().and_then(|found| found.link.as_ref()) {
            header.datacenter = link.name.to_string();
            header.link_age_ms = LinkHealth::of(link, &self.registry.status(), wall).age.map(|age| age.0);
        }
        let execution = found.map(|found| encode_execution(&found, page::limit(request.limit)));
        Ok(Response::new(v1::ExecuteQueryResponse { header: Some(header), execution }))
    }

    async fn explain_query(
        &self,
        request: Request<v1::ExplainQueryRequest>,
    ) -> Result<Response<v1::ExplainQueryResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        execution::check_name(&request.name).map_err(Error::from)?;
        execution::precheck_explanation(&*self.registry, &cx, &request.name).await?;
        let (found, header) = self.ask_compiling(&cx, ResolvePreparedQuery(request.name.into())).await?;
        let query = found.map(|row| encode_query(&row.content));
        Ok(Response::new(v1::ExplainQueryResponse { header: Some(header), query }))
    }
}

impl Api {
    /// Like [`Api::ask`], for a query that may compile the regular expression of a template.
    async fn ask_compiling<Q: Query + 'static>(
        &self,
        cx: &Context,
        query: Q,
    ) -> Result<(Q::Value, v1::ReadHeader), Error> {
        let view = self.registry.consistent_view(cx).await?;
        let applied = view.index();
        let answer = execution::ask(view, query).await?;
        Ok((answer.value, self.header(answer.index, applied)))
    }
}

fn encode_execution(found: &Execution, limit: usize) -> v1::QueryExecution {
    let (endpoints, more) = page::cut(found.endpoints.iter().map(encode::endpoint), limit);
    v1::QueryExecution {
        service: found.query.target.service.to_string(),
        endpoints,
        more,
        dns_ttl_ms: found.query.dns_ttl.map(|ttl| ttl.0),
        datacenter: found.link.as_ref().map_or_default(|link| link.name.to_string()),
        failovers: u32::try_from(found.failovers).unwrap_or(u32::MAX),
    }
}

fn encode_query(query: &PreparedQuery) -> v1::ExplainedQuery {
    let target = &query.target;
    v1::ExplainedQuery {
        id: query.id.to_string(),
        name: query.name.to_string(),
        service: target.service.to_string(),
        tags: target.tags.iter().map(ToString::to_string).collect(),
        node_meta: pairs(&target.node_meta),
        service_meta: pairs(&target.service_meta),
        passing_only: target.only_passing,
        ignored_checks: target.ignored_checks.iter().map(ToString::to_string).collect(),
        near: target.near.to_string(),
        has_token: query.token.is_some(),
    }
}
