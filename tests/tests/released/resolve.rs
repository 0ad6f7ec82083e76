//! `client/examples/resolve.rs`.

use spine_client::{
    Client,
    resolver::{Pick, Report},
};
use tokio::net::TcpStream;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut next = |what: &str| args.next().ok_or(format!("{what} is missing: SERVERS SERVICE REQUESTS"));
    let client = Client::connect(&next("SERVERS")?)?;
    let service = next("SERVICE")?;
    let requests: u32 = next("REQUESTS")?.parse()?;

    // The resolver follows the service from now on. Choosing an instance never blocks, and needs no server.
    let resolver = client.resolver(&service).start().await?;
    for _ in 0..requests {
        match resolver.pick() {
            Ok(pick) => call(pick).await,
            Err(none) => println!("{none}"),
        }
    }
    Ok(())
}

/// Sends a request, which is only a connection here.
async fn call(pick: Pick) {
    let address = pick.address();
    match TcpStream::connect(&address).await {
        Ok(_) => {
            println!("{address} serves");
            pick.report(Report::Success);
        }
        Err(error) => {
            println!("{address}: {error}");
            pick.report(Report::Failure);
        }
    }
}
