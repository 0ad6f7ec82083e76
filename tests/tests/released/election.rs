//! `client/examples/election.rs`.

use std::{future::Future, io, pin::pin, time::Duration};

use spine_client::{Client, Election, Error};

/// Time after which another program leads if the leader fails.
const TTL: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut next = |what: &str| args.next().ok_or(format!("{what} is missing: SERVERS NAME ADDRESS"));
    let client = Client::connect(&next("SERVERS")?)?;
    let (name, address) = (next("NAME")?, next("ADDRESS")?);

    let election = client.election(name);
    tokio::select! {
        told = observe(&election) => told?,
        over = take_part(&client, &election, &address, tokio::signal::ctrl_c()) => over?,
    }
    Ok(())
}

/// Prints the leader after each change.
async fn observe(election: &Election) -> Result<(), Error> {
    let mut observer = election.observe();
    loop {
        match observer.next().await? {
            Some(place) => println!("{} leads", String::from_utf8_lossy(&place.value)),
            None => println!("nobody leads"),
        }
    }
}

/// Campaigns and leads repeatedly, until it is interrupted.
async fn take_part(
    client: &Client,
    election: &Election,
    address: &str,
    interrupt: impl Future<Output = io::Result<()>>,
) -> Result<(), Error> {
    let mut interrupt = pin!(interrupt);
    loop {
        // Our place in the queue, and later the leadership, end with this lease.
        let lease = client.lease.grant(TTL).await?;
        let campaign = election.clone().lease(&lease).campaign(address.to_owned());
        let leadership = tokio::select! {
            elected = campaign => match elected {
                // No server could be reached while the lease was valid. We join the queue again as soon as
                // one is available.
                Err(Error::LeaseLost) => continue,
                elected => elected?,
            },
            // The other candidates don't need to wait until the lease expires.
            _ = &mut interrupt => return lease.revoke().await,
        };
        println!("we lead, with number {}", leadership.fence());
        tokio::select! {
            () = lead(leadership.fence()) => {}
            lost = leadership.lost() => println!("the leadership was lost: {lost:?}"),
            _ = &mut interrupt => {
                leadership.resign().await?;
                println!("we have resigned");
                return lease.revoke().await;
            }
        }
    }
}

/// Work of the leader. It must send its fencing number to each resource that it uses, and the resource must
/// reject lower numbers than it has seen, as in the example `lock`. A leader that was paused may not know yet
/// that another one leads.
async fn lead(_fence: u64) {
    std::future::pending::<()>().await;
}
