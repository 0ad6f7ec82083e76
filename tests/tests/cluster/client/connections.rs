//! Many streams of one client. Each connection has a limited number of them, so that there is always room for
//! calls.

use std::time::Duration;

use spine_client::{Client, Topic};
use spine_tests::local_api::{LocalApi, local};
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
