//! `examples/secure_node.rs`.

use std::{error::Error, fs::File, io::Write, os::unix::fs::OpenOptionsExt, path::Path, time::Duration};

use spine_node::{
    HostPort, Options, OrOff, Server, World,
    setup::{Founding, Invitation, Setup},
    spine_client::{Registration, Topic, WatchStream, proto::event::Change},
};

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ([name, peer, grpc] | [name, peer, grpc, _]) = &arguments[..] else {
        return Err("usage: secure_node NAME PEER-ADDRESS GRPC-ADDRESS [INVITATION-FILE]".into());
    };
    let peer: HostPort = peer.parse()?;
    let setup = Setup {
        advertise: Some(peer.host.clone()),
        options: Options {
            name: Some(name.clone()),
            data_dir: Some(name.into()),
            peer_addr: Some(OrOff::On(peer.clone())),
            grpc_addr: Some(OrOff::On(grpc.parse()?)),
            http_addr: Some(OrOff::Off),
            https_addr: Some(OrOff::Off),
            etcd_addr: Some(OrOff::Off),
            dns_addr: Some(OrOff::Off),
            ..Options::default()
        },
        ..Setup::default()
    };

    let world = World::real();
    let prepared = match arguments.get(3) {
        Some(file) => setup.join(Some(Invitation::read(Path::new(file))?), &world).await?,
        None => setup.found(&Founding::default(), &world).await?,
    };
    let server = Server::start(prepared.config()?, world).await?;
    // Only the start that founds the cluster writes a recovery file.
    if prepared.recovery_file.is_some() {
        let invitation = server.invite_servers(2, Duration::from_hours(1)).await?;
        // It is a secret: whoever has it can add a server.
        let mut file = File::options().write(true).create_new(true).mode(0o600).open("invitation")?;
        writeln!(file, "{invitation}")?;
    }

    let client = server.client()?;
    client.catalog.register(Registration::new("shop", &peer.host, 8080).id(name)).await?;
    let orders = client.watch.topics([Topic::prefix("orders/")]).start().await?;
    println!("{name} is ready");

    tokio::select! {
        printed = print_orders(orders) => printed?,
        error = server.fatal() => return Err(error.into()),
        () = server.left() => {}
        interrupted = tokio::signal::ctrl_c() => interrupted?,
    }
    server.stop().await?;
    println!("{name} has stopped");
    Ok(())
}

async fn print_orders(mut orders: WatchStream) -> Result<(), Failure> {
    loop {
        for event in orders.next().await?.events {
            if let Some(Change::Key(change)) = event.change {
                println!("{}", String::from_utf8_lossy(&change.key));
            }
        }
    }
}
