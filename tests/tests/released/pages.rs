//! Programs on the pages of the manual. Where a page shows only statements, they stand in a function.

/// `README.md`, block 1.
mod readme_1 {
    async fn work(_quality: u8) -> bool {
        false
    }

    async fn run() -> Result<(), Box<dyn std::error::Error>> {
        let client = spine_client::Client::connect("127.0.0.1:8502")?;
        let quality = client.kv.follow_key::<Option<u8>>("photo/quality").await?; // any type that serde reads
        let service = client.serve(spine_client::Registration::new("photo", "10.0.0.7", 8080)).await?;
        while work(quality.get().unwrap_or(80)).await {} // your code, with the newest valid setting
        service.stop().await?;
        Ok(())
    }
}

/// `client/README.md`, block 1.
mod client_1 {
    use spine_client::{Client, Error, Registration};

    async fn register() -> Result<Client, Error> {
        let client = Client::connect("10.0.0.1:8502,10.0.0.2:8502,10.0.0.3:8502")?;
        client.catalog.register(Registration::new("photo", "10.0.0.7", 8080).version("2")).await?;
        client.kv.put("app/color", "blue").await?;
        Ok(client)
    }
}

/// `client/README.md`, block 2.
mod client_2 {
    use spine_client::{Client, Registration, service::Status};

    async fn run(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        let service = client.serve(Registration::new("photo", "10.0.0.7", 8080)).await?;
        service.set_status(Status::Warning, "the cache is cold");
        tokio::signal::ctrl_c().await?;
        service.stop().await?; // keep serving until this returns
        Ok(())
    }
}

/// `client/README.md`, block 3.
mod client_3 {
    use spine_client::{Client, Error, InstanceUpdate, Proxy, Registration};

    async fn serve(client: &Client) -> Result<(), Error> {
        let photo = Registration::new("photo", "10.0.0.7", 8080).id("photo-1");
        client.catalog.register(photo.sidecar(Proxy::new().upstream("db", 9001))).await?;
        client.catalog.update(InstanceUpdate::new("photo-1").weight(0).add_tag("draining")).await?;
        Ok(())
    }
}

/// `client/README.md`, block 4.
mod client_4 {
    use spine_client::{Client, Error};

    async fn write() -> Result<(), Error> {
        let client = Client::builder("10.0.0.1:8502,10.0.0.2:8502").exactly_once(true).build()?;
        match client.kv.put("app/color", "blue").await {
            Ok(_) => println!("it is on the disks of most servers"),
            Err(Error::Unknown(why)) => println!("read it before you write it again: {why}"),
            Err(error) => println!("nothing was written: {error}"),
        }
        Ok(())
    }
}

/// `client/README.md`, block 5.
mod client_5 {
    async fn example(client: spine_client::Client) {
        let limit = std::time::Duration::from_millis(200);
        // If the server hangs, the third timeout moves the client to another one.
        let row = tokio::time::timeout(limit, client.kv.get("config")).await;
    }
}

/// `client/README.md`, block 6.
mod client_6 {
    use spine_client::{Client, resolver::Report};

    async fn call(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        let photo = client.resolver("photo").version("2").start().await?;
        let pick = photo.pick()?;
        println!("ask {}", pick.address());
        pick.report(Report::Success); // or Report::Failure; a pick without a report counts as neither

        let channel = photo.channel(); // a tonic channel that follows the service
        drop(channel);
        Ok(())
    }
}

/// `client/README.md`, block 7.
mod client_7 {
    use spine_client::{Client, feed::FeedEvent};

    async fn follow(client: Client) -> Result<(), spine_client::Error> {
        let mut feed = client.feed().service("photo").prefix("shop-").start().await?;
        for service in feed.services() {
            println!("{service} has {} instances", feed.instances(service).len());
        }
        loop {
            match feed.next().await? {
                FeedEvent::Changed(changes) => println!("{changes:?}"), // each with `before` and `after`
                FeedEvent::Stale(reason) => println!("the copy may be outdated: {reason}"),
                _ => {}
            }
        }
    }
}

/// `client/README.md`, block 8.
mod client_8 {
    use spine_client::{Client, Error};

    async fn drain_rack(client: Client) -> Result<(), Error> {
        for node in client.catalog.nodes_where(r#"Meta.rack == "a""#).await? {
            client.catalog.node_maintenance(Some(&node.name)).begin("new switch").await?;
        }
        if let Some(found) = client.queries().execute("nearest-photo").await? {
            println!("{} instances are left", found.endpoints.len());
        }
        Ok(())
    }
}

/// `client/README.md`, block 9.
mod client_9 {
    use spine_client::{Client, Error};

    #[derive(serde::Deserialize)]
    struct Database {
        host: String,      // app/db/host
        port: Option<u16>, // app/db/port
    }

    async fn configure(client: Client) -> Result<(), Error> {
        let limit = client.kv.follow_key::<Option<u32>>("app/limit").await?;
        println!("the limit is {}", limit.get().unwrap_or(100)); // get() never waits

        let mut database = client.kv.follow_prefix::<Database>("app/db/").await?;
        loop {
            println!("connect to {}", database.changed().await.host);
        }
    }
}

/// `client/README.md`, block 10.
mod client_10 {
    use spine_client::{Client, Error, Topic};

    async fn follow(client: Client) -> Result<(), Error> {
        let mut changes =
            client.watch.topics([Topic::service("photo"), Topic::prefix("app/")]).start().await?;
        loop {
            let batch = changes.next().await?;
            println!("{} events, up to index {}", batch.events.len(), changes.index());
        }
    }
}

/// `client/README.md`, block 11.
mod client_11 {
    use spine_client::{Client, Error};

    async fn once_at_a_time(client: Client) -> Result<(), Error> {
        let guard = client.lock("jobs/nightly").acquire().await?;
        tokio::select! {
            () = work(guard.fence()) => guard.release().await,
            _ = guard.lost() => Err(Error::LeaseLost), // stop within guard.remaining()
        }
    }

    async fn work(fence: u64) {
        println!("our number is {fence}");
    }
}

/// `client/README.md`, block 12.
mod client_12 {
    use spine_client::{CatalogKey, CatalogOp, Client, Error, Guard, Op, TransactionOutcome, proto::Service};

    async fn promote(client: Client, primary: Service) -> Result<bool, Error> {
        let leadership = client.election("db/failover").campaign("db2").await?;
        let promotion = client
            .transaction()
            .holding(&leadership)
            .then(CatalogOp::delete(CatalogKey::instance("db1", "primary")))
            .then(CatalogOp::put_instance("db2", primary, Some(Guard::Absent)))
            .then(Op::put("db/primary", "db2"));
        Ok(matches!(promotion.commit().await?, TransactionOutcome::Applied { .. }))
    }
}

/// `docs/embedding.md`, block 1.
mod embedding_1 {
    async fn run() -> Result<(), Box<dyn std::error::Error>> {
        use spine_node::{
            Options, Server, World,
            setup::{Founding, Setup},
            spine_client::Registration,
        };

        let options = Options { data_dir: Some("/var/lib/shop/spine".into()), ..Options::default() };
        let world = World::real();
        let prepared = Setup { options, ..Setup::default() }.found(&Founding::default(), &world).await?;
        let server = Server::start(prepared.config()?, world).await?;

        server.client()?.catalog.register(Registration::new("shop", "10.0.0.7", 8080)).await?;
        Ok(())
    }
}

/// `docs/embedding.md`, block 2.
mod embedding_2 {
    async fn run(server: spine_node::Server, grant: String) -> Result<(), Box<dyn std::error::Error>> {
        let orders = server.client_builder().token(grant).build()?;
        Ok(())
    }
}

/// `docs/getting-started.md`, block 1.
mod getting_started_1 {
    use spine_client::Client;

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect("127.0.0.1:8502")?;
        let photo = client.resolver("photo").start().await?; // follows the service in the background
        println!("ask {}", photo.pick()?.address());
        Ok(())
    }
}
