//! User events.

use spine_core::{NewestUserEvents, StoredRow, stored::UserEvent};
use spine_proto::v1::{self, events_server::Events};
use spine_registry::{user_events, workers};
use tonic::{Request, Response, Status};

use super::{Api, consistency};

#[tonic::async_trait]
impl Events for Api {
    async fn fire_event(
        &self,
        request: Request<v1::FireEventRequest>,
    ) -> Result<Response<v1::FireEventResponse>, Status> {
        let (cx, v1::FireEventRequest { name, payload, audience }) = self.open_numbered(request);
        let v1::EventAudience { node, service, tag } = audience.unwrap_or_default();
        let mut event = UserEvent::default();
        event.id = self.draw.uuid(&self.registry.status()).to_string().into();
        event.name = name.into();
        event.payload = payload;
        event.node_filter = node.into();
        event.service_filter = service.into();
        event.tag_filter = tag.into();
        workers::return_to_task().await;
        let index = user_events::fire(&*self.registry, &cx, event).await?;
        Ok(Response::new(v1::FireEventResponse { index: index.0 }))
    }

    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Result<Response<v1::ListEventsResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let (rows, header) = self.ask(&cx, &NewestUserEvents { name: request.name.into() }).await?;
        let wanted = rows.iter().filter(|row| row.create_index.0 > request.after_index);
        let events = wanted.map(|row| encode_event(row)).collect();
        Ok(Response::new(v1::ListEventsResponse { header: Some(header), events }))
    }
}

fn encode_event(row: &StoredRow<UserEvent>) -> v1::UserEvent {
    let event = &row.content;
    v1::UserEvent {
        index: row.create_index.0,
        id: event.id.to_string(),
        name: event.name.to_string(),
        payload: event.payload.clone(),
        audience: Some(v1::EventAudience {
            node: event.node_filter.to_string(),
            service: event.service_filter.to_string(),
            tag: event.tag_filter.to_string(),
        }),
    }
}
