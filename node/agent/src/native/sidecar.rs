//! Sidecars that register themselves, as `spine connect envoy --sidecar-for` does. A server completes such a
//! sidecar from its instance, and the agent keeps the port and the settings that came of it.

use spine_core::InstanceId;
use spine_native::registration::{decode, encode};
use spine_proto::v1::{self, mesh_client::MeshClient};
use spine_registry::Error;
use tonic::{Code, Response, Status};

use super::{Call, Done, Handled, request_as, status};
use crate::{
    catalog::Catalog,
    grpc::Relay,
    host::{ANSWER_TIME, Host},
    offers::{Origin, SidecarOffer, Source},
    programs::OwnRefusal,
    servers::Verdict,
    sync::StepAnswer,
    tokens::Token,
};

impl Call {
    /// `Mesh.RegisterSidecar`.
    pub(crate) async fn register_sidecar(
        self,
        request: v1::RegisterSidecarRequest,
    ) -> Handled<v1::RegisterSidecarResponse> {
        let instance = InstanceId::parse(&request.instance_id).map_err(Error::from)?;
        if !self.is_own_node(&request.node) || !self.has_instance(&instance).await? {
            return Ok(None);
        }
        let upstreams = request.upstreams.into_iter().map(decode::upstream).collect::<Result<_, _>>()?;
        let sidecar = SidecarOffer {
            instance,
            port: decode::short("port", request.port)?,
            metrics_port: decode::short("port", request.metrics_port)?,
            upstreams,
        };
        Ok(Some(self.offer_sidecar(sidecar).await?.into()))
    }

    /// Answers the registration of a sidecar that was read, with these changes.
    pub(super) async fn amend_sidecar(
        &self,
        sidecar: SidecarOffer,
        before: &Catalog,
    ) -> Result<Response<v1::RegisterResponse>, Status> {
        let changed = !before.instances.values().any(|row| sidecar.is_row(row));
        self.offer_sidecar(sidecar).await?;
        let (_, index) = self.catalog_after(Done::default()).await;
        Ok(v1::RegisterResponse { index, node: self.node(), changed, sidecar: None }.into())
    }

    /// Registers a sidecar at a server, and stores it. Empty fields keep the values that the host has.
    async fn offer_sidecar(&self, asked: SidecarOffer) -> Result<v1::RegisterSidecarResponse, Status> {
        let host = &*self.host;
        host.await_presence().await;
        let _lock = host.sync_lock.read().await;
        let catalog = host.known_catalog();
        let mut sidecar = host.store.get().offers.completed_sidecar(asked, &catalog);
        if host.store.is_full() && !catalog.instances.values().any(|row| sidecar.is_row(row)) {
            return Err(status::of_own(&OwnRefusal::StoreFull));
        }
        let mut request = self.request(message(host, &sidecar));
        // The agent must learn the outcome to store it, also if the client has left by then.
        request.set_timeout(self.deadline.left().unwrap_or_default().max(ANSWER_TIME));
        let outcome = MeshClient::new(self.relay()).register_sidecar(request).await;
        host.reads.lock().record_change();
        let registered = outcome?.into_inner();
        if let (Ok(id), Ok(port)) = (InstanceId::parse(&registered.id), u16::try_from(registered.port)) {
            sidecar.port = port;
            let source = Source::new(Origin::Api, self.token.clone(), Some(catalog.node_created));
            host.store.change(|stored| stored.offers.put_sidecar(id, sidecar, source));
            // A registration holds without the store, and a failure is logged.
            let _ = host.store.flush().await;
        }
        Ok(registered)
    }
}

/// Registers a stored sidecar again.
pub(crate) async fn send_sidecar(host: &Host, token: Option<&Token>, sidecar: &SidecarOffer) -> StepAnswer {
    let request = request_as(token, message(host, sidecar));
    let outcome = MeshClient::new(Relay::new(host.servers.clone())).register_sidecar(request).await;
    let verdict = match outcome.as_ref().map_err(Status::code) {
        Ok(_) => Verdict::Accepted,
        Err(Code::PermissionDenied | Code::Unauthenticated) => Verdict::Forbidden,
        Err(Code::InvalidArgument | Code::FailedPrecondition) => Verdict::Invalid,
        // This step is sent again soon, and holds up no other: the ports for gRPC alone may be out of reach.
        Err(_) => Verdict::Busy,
    };
    StepAnswer { verdict, text: outcome.err().map_or_default(|status| status.message().to_owned()) }
}

fn message(host: &Host, sidecar: &SidecarOffer) -> v1::RegisterSidecarRequest {
    v1::RegisterSidecarRequest {
        node: host.name.to_string(),
        instance_id: sidecar.instance.to_string(),
        port: sidecar.port.into(),
        upstreams: sidecar.upstreams.iter().map(encode::upstream).collect(),
        metrics_port: sidecar.metrics_port.into(),
    }
}
