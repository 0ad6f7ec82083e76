//! `client/examples/register.rs`.

use spine_client::{Client, Registration};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut next = |what: &str| args.next().ok_or(format!("{what} is missing: SERVERS SERVICE ADDRESS PORT"));
    let client = Client::connect(&next("SERVERS")?)?;
    let registration = Registration::new(&next("SERVICE")?, &next("ADDRESS")?, next("PORT")?.parse()?);

    // Created first, so that an interrupt during the registration is not lost.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let service = client.serve(registration).await?;
    let id = service.id().to_owned();
    println!("{id} is registered");
    interrupts.recv().await;
    service.stop().await?;
    println!("{id} is gone");
    Ok(())
}
