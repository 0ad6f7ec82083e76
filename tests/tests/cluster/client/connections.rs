//! Many streams of one client leave room for its calls, and for each other.

use std::{process::Command, time::Duration};

use spine_client::{Client, Topic};
use spine_testbed::process::Process;
use spine_tests::{
    local_api::{LocalApi, local},
    spine_process::{SpineProcess, binary, free_address},
};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_mins(1);
/// Number of watches: more than a server allows on one connection.
const WATCHES: usize = 1_100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_watches_than_a_connection_carries_leave_room_for_calls() {
    let api = LocalApi::serve(local("").await);
    let client = Client::builder(&api.address().to_string()).follow_members(false).build().unwrap();
    let mut watches = Vec::new();
    for _ in 0..WATCHES {
        let watch = client.watch.topics([Topic::key("k")]).start();
        watches.push(timeout(PATIENCE, watch).await.unwrap().unwrap());
    }
    let put = client.kv.put("k", "v");
    let put = timeout(PATIENCE, put).await.unwrap().unwrap();
    for watch in &mut watches {
        // On a slow machine, the first watches have reported their progress before the write.
        let changed = async {
            loop {
                let batch = watch.next().await.unwrap();
                if !batch.events.is_empty() {
                    break batch;
                }
            }
        };
        let batch = timeout(PATIENCE, changed).await.unwrap();
        assert_eq!((batch.index, batch.events.len()), (put.index, 1));
    }
}

/// The agent's own connection to the server has a window that these watches fill.
#[tokio::test]
async fn unread_watches_through_an_agent_hold_up_nothing_and_resume() {
    const PUTS: u8 = 24;
    let server = SpineProcess::dev();
    let (place, grpc) = (tempfile::tempdir().unwrap(), free_address().to_string());
    let mut command = Command::new(binary());
    command.args(["agent", "--name", "h1", "--join", &server.http_addr().to_string(), "--grpc-addr", &grpc]);
    command.args(["--http-addr", &free_address().to_string(), "--dns-addr", "off", "--data-dir"]);
    let mut agent = Process::new("agent", place.path().join("agent.log"));
    agent.start(command.arg(place.path().join("data"))).unwrap();

    let client = Client::builder(&grpc).deadline(PATIENCE).build().unwrap();
    let mut watches = Vec::new();
    for _ in 0..20 {
        watches.push(client.watch.topics([Topic::key("large")]).start().await.unwrap());
    }
    let mut read = client.watch.topics([Topic::key("small")]).start().await.unwrap();
    let mut last = 0;
    for value in 0..PUTS {
        last = client.kv.put("large", vec![value; 100 << 10]).await.unwrap().index;
        let put = client.kv.put("small", vec![value]).await.unwrap();
        while read.index() < put.index {
            // After 30 s the agent would end the connection.
            timeout(PATIENCE / 3, read.next()).await.unwrap().unwrap();
        }
    }
    for watch in &mut watches {
        let mut events = 0;
        while watch.index() < last {
            events += timeout(PATIENCE, watch.next()).await.unwrap().unwrap().events.len();
        }
        assert_eq!(events, usize::from(PUTS));
    }
}
