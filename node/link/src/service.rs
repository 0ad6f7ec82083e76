//! Service `spine.v1.Links`.

use std::sync::Arc;

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use spine_core::{
    AllPreparedQueries, Command, PreparedQuery, Query, Rejection, StoredRow, Ttl, WallTime,
    access::{Access, Mode, Need, Resource},
    identity::IdentityChange,
    link::{AllLinks, LinkChange, LinkView, NewLink},
};
use spine_identity::{Fingerprint, Invitation, LinkIdentity, Role};
use spine_native::context_of;
use spine_proto::v1::{self, links_server::LinksServer};
use spine_registry::{Context, Error, NodeStatus, Read, Registry, link::LinkHealth, seal::key_in_use};
use tonic::{Request, Response, Status};

use crate::{export::Export, identity, propose};

/// Size limit of a request. The largest has the patterns of an export.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Default time for which the copy of a link that is down is read.
const KEEP: Ttl = Ttl::seconds(600);
/// Number of prepared queries that a response names.
const QUERIES_NAMED: usize = 100;

type Answer<T> = Result<Response<T>, Status>;

/// Creates the service. `own_ca` returns the fingerprint of this cluster's CA, if it has one.
pub fn service(
    registry: Arc<dyn Registry>,
    own_ca: impl Fn() -> Option<Fingerprint> + Send + Sync + 'static,
) -> LinksServer<impl v1::links_server::Links> {
    LinksServer::new(Links { registry, own_ca: Box::new(own_ca) })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
}

struct Links {
    registry: Arc<dyn Registry>,
    own_ca: Box<dyn Fn() -> Option<Fingerprint> + Send + Sync>,
}

#[tonic::async_trait]
impl v1::links_server::Links for Links {
    type FollowExportStream = BoxStream<'static, Result<v1::FollowResponse, Status>>;

    async fn add_link(&self, request: Request<v1::AddLinkRequest>) -> Answer<v1::AddLinkResponse> {
        let (cx, request) = (context_of(&request), request.into_inner());
        let name = request.name.clone();
        self.add(&cx, request).await?;
        Ok(Response::new(self.failover_queries(&cx, &name)))
    }

    async fn remove_link(&self, request: Request<v1::RemoveLinkRequest>) -> Answer<v1::RemoveLinkResponse> {
        let change = LinkChange::Remove(request.get_ref().name.as_str().into());
        propose(&*self.registry, &context_of(&request), change).await?;
        Ok(Response::new(v1::RemoveLinkResponse {}))
    }

    async fn list_links(&self, request: Request<v1::ListLinksRequest>) -> Answer<v1::ListLinksResponse> {
        let view = self.registry.newest_view(&context_of(&request));
        let links = view
            .ask(&AllLinks)?
            .value
            .iter()
            .map(|link| encode(link, view.wall(), &self.registry.status()))
            .collect();
        Ok(Response::new(v1::ListLinksResponse { links }))
    }

    async fn set_export(&self, request: Request<v1::SetExportRequest>) -> Answer<v1::SetExportResponse> {
        let (cx, v1::SetExportRequest { cluster, services }) = (context_of(&request), request.into_inner());
        let change = IdentityChange::Export {
            name: cluster.into(),
            services: services.into_iter().map(Arc::from).collect(),
        };
        self.registry.propose(&cx, Command::Identity(change.into())).await?.result.map_err(Error::from)?;
        Ok(Response::new(v1::SetExportResponse {}))
    }

    async fn follow_export(
        &self,
        request: Request<v1::FollowExportRequest>,
    ) -> Answer<Self::FollowExportStream> {
        let export = Export::open(self.registry.clone(), context_of(&request), request.into_inner()).await?;
        let messages = stream::try_unfold(Box::new(export), async |mut export| {
            Ok(Some((v1::FollowResponse { kind: Some(export.next().await?) }, export)))
        });
        Ok(Response::new(messages.boxed()))
    }
}

impl Links {
    async fn add(&self, cx: &Context, request: v1::AddLinkRequest) -> Result<(), Error> {
        let registry = &*self.registry;
        registry.consistent_view(cx).await?.require(Need::unnamed(Access::Write, Resource::Operator))?;
        let keep = if request.keep_ms == 0 { KEEP } else { Ttl(request.keep_ms) };
        let invitation = self.check(&request, keep)?;
        let via = Some(request.via).filter(|via| !via.is_empty());
        let enrolled = LinkIdentity::enroll(&invitation, key_in_use(registry)?.expose(), via).await;
        let (enrolled, mode) =
            enrolled.map_err(|error| Error::Unsafe(format!("the exporter: {error}").into()))?;
        if mode == Mode::All.as_str() && !request.allow_public && self.lets_everybody_read() {
            return Err(Error::Unsafe(
                "the exporter shows its services only to those with a credential, and this cluster shows them to everybody: \
                 use the mode `all` here, or repeat the command with --public"
                    .into(),
            ));
        }
        // A server of the exporter that hangs may have used up the caller's time.
        let cx = &cx.with_default_deadline();
        let new = NewLink {
            identity: identity::encrypt(registry, cx, &request.name, &enrolled).await?,
            name: request.name.into(),
            keep,
            uses_wan_addresses: request.wan_addresses,
            replaces: request.replace,
        };
        propose(registry, cx, LinkChange::Add(new)).await.map(drop)
    }

    /// Refuses what can be refused before the invitation is used, and returns that.
    fn check(&self, request: &v1::AddLinkRequest, keep: Ttl) -> Result<Invitation, Rejection> {
        let state = self.registry.hub().newest();
        let invalid = |text: String| Rejection::Invalid(text.into());
        NewLink::check_terms(&request.name, keep)?;
        if request.name.eq_ignore_ascii_case(&self.registry.status().datacenter) {
            return Err(invalid(format!(
                "{} is the name of this data centre: choose another one for the link",
                request.name
            )));
        }
        state.check_new_link(&request.name, request.replace)?;
        let invitation = request.invitation.parse().and_then(|it: Invitation| it.expect_role(Role::Cluster));
        let invitation = invitation.map_err(|error| invalid(error.to_string()))?;
        if (self.own_ca)() == Some(invitation.fingerprint) {
            return Err(invalid(
                "the invitation is one of this cluster: use it at the cluster that is to import".into(),
            ));
        }
        Ok(invitation)
    }

    fn lets_everybody_read(&self) -> bool {
        let stranger = self.registry.newest_view(&Context::new(spine_core::Dialect::Native));
        let is_dry_run = self.registry.hub().newest().governance().settings().content.dry_run;
        is_dry_run || stranger.would_allow(&Need::all(Access::Read, Resource::Service))
    }

    /// Prepared queries whose failover may lead to a link.
    fn failover_queries(&self, cx: &Context, link: &str) -> v1::AddLinkResponse {
        let may_ask = |row: &&Arc<StoredRow<PreparedQuery>>| {
            let failover = &row.content.target.failover;
            let targets = failover.targets.iter().flat_map(|target| [&target.datacenter, &target.peer]);
            // The reference of a template may stand for any name.
            failover.nearest > 0
                || failover
                    .datacenters
                    .iter()
                    .chain(targets)
                    .any(|name| **name == *link || name.contains("${"))
        };
        let all = AllPreparedQueries.ask(&self.registry.hub().newest()).value;
        let readable =
            self.registry.newest_view(cx).ask(&AllPreparedQueries).map_or_default(|answer| answer.value);
        let name = |PreparedQuery { id, name, .. }: &PreparedQuery| {
            if name.is_empty() { id.to_string() } else { name.to_string() }
        };
        v1::AddLinkResponse {
            failover_queries: readable
                .iter()
                .filter(may_ask)
                .take(QUERIES_NAMED)
                .map(|row| name(&row.content))
                .collect(),
            failover_queries_total: all.iter().filter(may_ask).count() as u64,
        }
    }
}

fn encode(LinkView { link, instances }: &LinkView, now: WallTime, server: &NodeStatus) -> v1::Link {
    let LinkHealth { status, age, problem } = LinkHealth::of(link, server, now);
    v1::Link {
        name: link.name.to_string(),
        status: status.as_str().into(),
        age_ms: age.map(|age| age.0),
        round_trip_ms: link.round_trip.0,
        instances: *instances as u64,
        problem: problem.unwrap_or_default().into(),
        keep_ms: link.keep.0,
        wan_addresses: link.uses_wan_addresses,
    }
}
