//! Service that composes greetings, with a setting that may change while it runs.

use serde::Deserialize;
use spine_client::follow::Followed;
use spine_two_services::{
    Failure, listen,
    proto::{
        Greeting, Person,
        back_server::{Back, BackServer},
    },
    serve, start,
};
use tonic::{Request, Response, Status, service::Routes};

/// Value of the key `back/settings`, in JSON. After an invalid one, the last good one stays in use.
#[derive(Deserialize)]
struct Settings {
    salutation: String,
}

struct Composer {
    settings: Followed<Settings>,
    address: String,
}

#[tonic::async_trait]
impl Back for Composer {
    async fn compose(&self, request: Request<Person>) -> Result<Response<Greeting>, Status> {
        let text = format!("{}, {}", self.settings.get().salutation, request.get_ref().name);
        Ok(Response::new(Greeting { text, author: self.address.clone() }))
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let (client, listener) = (start()?, listen().await?);
    let settings = client.kv.follow_key::<Settings>("back/settings").await?;
    let composer = Composer { settings, address: listener.local_addr()?.to_string() };
    serve(&client, "back", listener, Routes::new(BackServer::new(composer))).await
}
