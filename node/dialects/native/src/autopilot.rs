//! Settings of the autopilot.

use spine_core::{Autopilot, AutopilotSettings, AutopilotUpdate, Command, Index, Outcome, Ttl};
use spine_proto::v1::{self, autopilot_server};
use spine_registry::Error;
use tonic::{Request, Response, Status};

use super::{
    Api, consistency,
    decode::{Decoded, invalid},
};

#[tonic::async_trait]
impl autopilot_server::Autopilot for Api {
    async fn get_autopilot(
        &self,
        request: Request<v1::GetAutopilotRequest>,
    ) -> Result<Response<v1::GetAutopilotResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let (stored, header) = self.ask(&cx, &AutopilotSettings).await?;
        Ok(Response::new(v1::GetAutopilotResponse {
            header: Some(header),
            settings: Some(encode_settings(stored.settings)),
            modify_index: stored.modify_index.0,
        }))
    }

    async fn set_autopilot(
        &self,
        request: Request<v1::SetAutopilotRequest>,
    ) -> Result<Response<v1::SetAutopilotResponse>, Status> {
        let (cx, v1::SetAutopilotRequest { settings, expected_index }) = self.open(request);
        let update =
            AutopilotUpdate { settings: decode_settings(settings)?, guard: expected_index.map(Index) };
        match self.propose(&cx, Command::AutopilotSet(update)).await? {
            (index, Outcome::AutopilotSet { written }) => {
                Ok(Response::new(v1::SetAutopilotResponse { index: index.0, written }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }
}

fn decode_settings(wire: Option<v1::AutopilotSettings>) -> Decoded<Autopilot> {
    let Some(wire) = wire else {
        return invalid("settings must be set");
    };
    if wire.voters_min > 0 && !wire.replaces_lost {
        return invalid("voters_min only limits replaces_lost, which is off: set both, or neither");
    }
    let defaults = Autopilot::default();
    Ok(Autopilot {
        replaces_lost: wire.replaces_lost,
        voters_min: wire.voters_min,
        silence_max: wire.silence_max_ms.map_or(defaults.silence_max, Ttl),
        entries_behind_max: wire.entries_behind_max.unwrap_or(defaults.entries_behind_max),
        stable_before_vote: Ttl(wire.stable_before_vote_ms),
    })
}

fn encode_settings(settings: Autopilot) -> v1::AutopilotSettings {
    v1::AutopilotSettings {
        replaces_lost: settings.replaces_lost,
        voters_min: settings.voters_min,
        silence_max_ms: Some(settings.silence_max.0),
        entries_behind_max: Some(settings.entries_behind_max),
        stable_before_vote_ms: settings.stable_before_vote.0,
    }
}
