//! `client/examples/balanced.rs`.

use std::time::Duration;

use spine_client::Client;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tower::ServiceBuilder;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut next = |what: &str| args.next().ok_or(format!("{what} is missing: SERVERS SERVICE REQUESTS"));
    let client = Client::connect(&next("SERVERS")?)?;
    let service = next("SERVICE")?;
    let requests: u32 = next("REQUESTS")?.parse()?;

    let balanced = client.resolver(&service).start().await?.balanced();
    // The balanced service accepts layers like any other tower service.
    let limited =
        ServiceBuilder::new().concurrency_limit(100).timeout(Duration::from_secs(5)).service(balanced);
    let mut health = HealthClient::new(limited);
    for _ in 0..requests {
        match health.check(HealthCheckRequest::default()).await {
            Ok(answer) => println!("{:?}", answer.into_inner().status()),
            Err(status) => println!("{:?}: {}", status.code(), status.message()),
        }
    }
    Ok(())
}
