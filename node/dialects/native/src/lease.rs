//! Leases.

use spine_core::{
    AllLeases, CheckId, Command, Key, LeaseEnd, LeaseGrant, LeaseId, LeaseOpen, LeaseTerms, LeaseUsage,
    LeaseView, NodeName, OneLease, Outcome, Rejection, Renewal, Renewed, Ttl,
};
use spine_proto::v1::{self, lease_server::Lease};
use spine_registry::{draw::LEASE_ID_ATTEMPTS, read::Read, registry::Error};
use tonic::{Request, Response, Status};

use super::{
    Api, consistency,
    decode::{self, Decoded},
    encode, page,
};
use crate::limits;

#[tonic::async_trait]
impl Lease for Api {
    async fn grant(
        &self,
        request: Request<v1::LeaseGrantRequest>,
    ) -> Result<Response<v1::LeaseGrantResponse>, Status> {
        let (cx, request) = self.open(request);
        let own = decode::lease_or_none(&request.id)?;
        let ttl = (request.ttl_ms > 0).then_some(Ttl(request.ttl_ms));
        let terms = terms(request)?;
        let mut draws = 0;
        loop {
            let id = own.unwrap_or_else(|| self.draw.lease_id(&self.registry.status()));
            draws += 1;
            match self.propose(&cx, command(id, ttl, &terms)).await {
                Ok((index, Outcome::LeaseGranted { id, ttl })) => {
                    return Ok(Response::new(v1::LeaseGrantResponse {
                        index: index.0,
                        id: encode::lease_id(id),
                        ttl_ms: ttl.0,
                    }));
                }
                Ok((_, other)) => return Err(Error::unexpected(&other).into()),
                Err(Error::Refused(Rejection::LeaseExists(_)))
                    if own.is_none() && draws < LEASE_ID_ATTEMPTS => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn renew(
        &self,
        request: Request<v1::LeaseRenewRequest>,
    ) -> Result<Response<v1::LeaseRenewResponse>, Status> {
        let (cx, request) = self.open(request);
        let id = decode::lease(&request.id)?;
        match self.registry.renew(&cx, Renewal::Lease(id)).await? {
            Renewed::Until(ttl) => {
                Ok(Response::new(v1::LeaseRenewResponse { ttl_ms: ttl.unwrap_or_default().0 }))
            }
            Renewed::NotARenewal => Err(Error::from(Rejection::UnknownLease(id)).into()),
            Renewed::StaleAuthorization(stale) => {
                Err(Error::from(Rejection::StaleAuthorization(stale)).into())
            }
        }
    }

    async fn revoke(
        &self,
        request: Request<v1::LeaseRevokeRequest>,
    ) -> Result<Response<v1::LeaseRevokeResponse>, Status> {
        let (cx, request) = self.open(request);
        let id = decode::lease(&request.id)?;
        match self.propose(&cx, Command::LeaseRevoke(id)).await? {
            (index, Outcome::LeaseRevoked { keys }) => {
                Ok(Response::new(v1::LeaseRevokeResponse { index: index.0, deleted: keys }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    async fn get(
        &self,
        request: Request<v1::LeaseGetRequest>,
    ) -> Result<Response<v1::LeaseGetResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let id = decode::lease(&request.id)?;
        let view = self.registry.consistent_view(&cx).await?;
        let (lease, header) = self.ask_view(&view, &OneLease(id))?;
        let query = LeaseUsage { lease: id, limit: limits::PAGE_ROWS_MAX };
        let usage = view.ask(&query)?.value;
        Ok(Response::new(v1::LeaseGetResponse {
            header: Some(header),
            lease: lease.map(info),
            remaining_ms: usage.remaining.map(|remaining| remaining.0),
            keys: first(usage.keys),
            keys_count: usage.keys_count as u64,
            locks: first(usage.locks),
            locks_count: usage.locks_count as u64,
        }))
    }

    async fn list(
        &self,
        request: Request<v1::LeaseListRequest>,
    ) -> Result<Response<v1::LeaseListResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let limit = page::limit(request.limit);
        let node = (!request.node.is_empty()).then(|| decode::node_name(&request.node)).transpose()?;
        let query = AllLeases { node, after: decode::lease_or_none(&request.after)?, limit: Some(limit + 1) };
        let (found, header) = self.ask(&cx, &query).await?;
        let (leases, more) = page::cut(found.into_iter().map(info), limit);
        Ok(Response::new(v1::LeaseListResponse { header: Some(header), leases, more }))
    }
}

/// Builds the command. A lease that has only a time to live uses the simpler `LeaseGrant`.
fn command(id: LeaseId, ttl: Option<Ttl>, terms: &LeaseTerms) -> Command {
    match ttl {
        Some(ttl) if *terms == LeaseTerms::default() => Command::LeaseGrant(LeaseGrant { id, ttl }),
        ttl => Command::LeaseOpen(Box::new(LeaseOpen { id, ttl, terms: terms.clone() })),
    }
}

fn terms(request: v1::LeaseGrantRequest) -> Decoded<LeaseTerms> {
    let ids = |ids: Vec<String>| ids.iter().map(|id| CheckId::parse(id)).collect::<Result<_, _>>();
    let end = match v1::LeaseEnd::try_from(request.end) {
        Ok(v1::LeaseEnd::Unspecified | v1::LeaseEnd::Release) => LeaseEnd::Release,
        Ok(v1::LeaseEnd::Delete) => LeaseEnd::Delete,
        Err(_) => return decode::invalid(format!("unknown end {}", request.end)),
    };
    let node = (!request.node.is_empty()).then(|| NodeName::parse(&request.node)).transpose()?;
    Ok(LeaseTerms {
        name: request.name.into(),
        node,
        node_checks: ids(request.node_checks)?,
        service_checks: ids(request.service_checks)?,
        end,
        lock_delay: Ttl(request.lock_delay_ms),
    })
}

/// Returns the first keys, as many as fit into a message.
fn first(keys: Vec<Key>) -> Vec<Key> {
    let mut room = limits::PAGE_BYTES_MAX;
    let fits = |key: &Key| {
        let fits = key.len() <= room;
        room = room.saturating_sub(key.len());
        fits
    };
    keys.into_iter().take_while(fits).collect()
}

fn info(view: LeaseView) -> v1::LeaseInfo {
    let terms = view.terms.unwrap_or_default();
    let ids = |ids: &[CheckId]| ids.iter().map(ToString::to_string).collect();
    let end = match terms.end {
        LeaseEnd::Release => v1::LeaseEnd::Release,
        LeaseEnd::Delete => v1::LeaseEnd::Delete,
    };
    v1::LeaseInfo {
        id: encode::lease_id(view.id),
        ttl_ms: view.ttl.unwrap_or_default().0,
        name: terms.name.to_string(),
        node: terms.node.map_or_default(|node| node.to_string()),
        node_checks: ids(&terms.node_checks),
        service_checks: ids(&terms.service_checks),
        end: end.into(),
        lock_delay_ms: terms.lock_delay.0,
        create_index: view.create_index.0,
    }
}
