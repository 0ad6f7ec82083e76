//! Log events of the client.

use std::{
    fmt::{self, Write},
    sync::{Arc, Mutex},
    time::Duration,
};

use tracing::{Event, Metadata, Subscriber, field::Field, span};

use crate::{Server, builder, used};

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("spine_client")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event
            .record(&mut |field: &Field, value: &dyn fmt::Debug| write!(line, " {field}={value:?}").unwrap());
        self.0.lock().unwrap().push(line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test]
async fn retries_and_changes_of_server_are_logged() {
    // A subscriber of this thread alone misses events whose place another test has passed first.
    let lines = Lines::default();
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    let servers = Server::several(2).await;
    let client = builder(&servers).token("s3cret").deadline(Duration::from_secs(1)).build().unwrap();
    let first = used(&client).await;
    servers[first].pause(true);
    let _ = client.kv.get("k").await;
    let (hung, next) = (servers[first].address, servers[1 - first].address);
    let reason = format!("no server answers: {hung} did not answer in time");
    let lines = lines.0.lock().unwrap();
    for line in [
        format!("INFO message=leaving a server server=\"{hung}\" next=\"{next}\" reason={reason} omitted=0"),
        format!("DEBUG message=retrying error={reason} omitted=0"),
    ] {
        assert!(lines.contains(&line), "{line} in {lines:#?}");
    }
    assert!(lines.iter().all(|line| !line.contains("s3cret")), "{lines:#?}");
}
