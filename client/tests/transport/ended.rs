//! Runtimes and clients that have ended.

use futures::executor::block_on;
use spine_client::{Client, KeyRange, Topic};
use tokio::{
    io::AsyncReadExt,
    net::TcpListener,
    runtime::{self, Handle},
    task::spawn_blocking,
    time::timeout,
};

use crate::{SOON, Server, builder, until, used};

/// The server has a task for each connection, in the same runtime.
#[tokio::test]
async fn connections_and_tasks_end_with_their_runtime_or_their_client() {
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let servers = Server::several(1).await;
    let before = tasks();
    let client = builder(&servers).deadline(SOON).build().unwrap();
    let in_another_runtime = |client: Client| {
        spawn_blocking(move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                used(&client).await;
                let watch = client.watch.topics([Topic::Everything]).start().await.unwrap();
                (watch, client.kv.scan(KeyRange::Prefix("".into())).await.unwrap())
            })
        })
    };
    let (mut watch, mut scan) = in_another_runtime(client.clone()).await.unwrap();
    // More than the window of HTTP/2.
    let scanning = spawn_blocking(move || (0..64).for_each(|_| drop(block_on(scan.next()).unwrap())));
    scanning.await.unwrap();
    until("only the connection for scans remains", async || tasks() == before + 1).await;

    used(&client).await;
    watch.next().await.unwrap();
    drop((client, watch));
    until("nothing remains", async || tasks() == before).await;
}

#[tokio::test]
async fn a_handshake_with_a_hung_server_does_not_outlive_its_client() {
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ca = rcgen::generate_simple_self_signed(["spine.test".into()]).unwrap().cert.pem();
    let client =
        Client::builder(&hung.local_addr().unwrap().to_string()).ca_certificates(ca).build().unwrap();
    let begun = async {
        let mut connection = hung.accept().await.unwrap().0;
        connection.read_u8().await.unwrap();
        connection
    };
    let mut connection = tokio::select! {
        _ = client.kv.get("k") => panic!("no handshake"),
        connection = begun => connection,
    };
    drop(client);
    let _ = timeout(SOON, connection.read_to_end(&mut Vec::new())).await.unwrap();
}
