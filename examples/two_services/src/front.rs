//! Service that passes each call on to an instance of `back`.

use std::time::Duration;

use spine_two_services::{
    Failure, listen,
    proto::{
        Greeting, Person,
        back_client::BackClient,
        front_server::{Front, FrontServer},
    },
    serve, start,
};
use tonic::{Request, Response, Status, service::Routes, transport::Channel};

struct Greeter {
    back: BackClient<Channel>,
}

#[tonic::async_trait]
impl Front for Greeter {
    async fn greet(&self, request: Request<Person>) -> Result<Response<Greeting>, Status> {
        let mut request = Request::new(request.into_inner());
        request.set_timeout(Duration::from_secs(10));
        Ok(Response::new(self.back.clone().compose(request).await?.into_inner()))
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let (client, listener) = (start()?, listen().await?);
    let back = BackClient::new(client.resolver("back").start().await?.channel());
    serve(&client, "front", listener, Routes::new(FrontServer::new(Greeter { back }))).await
}
