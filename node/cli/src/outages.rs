//! Warnings about services whose callers reach no instance, because of their config entries or of maintenance.

use std::time::Duration;

use spine_client::{Client, Error, proto as v1};

use super::{Streams, print};

/// Time for the question. Its answer is only a warning, and must not hold a command up.
const ASKED_WITHIN: Duration = Duration::from_secs(2);

/// Overview, which names the outages. That of a release before 0.7.0 names only failing checks.
pub(crate) async fn read(client: &Client) -> Result<v1::GetOverviewResponse, Error> {
    client.within(ASKED_WITHIN).admin.overview().await
}

/// Warns of the outages of some services. A failed read leaves the warnings out.
pub(crate) async fn warn(client: &Client, streams: &mut Streams<'_>, is_meant: impl Fn(&str) -> bool) {
    for v1::FailingSubject { service, output, remedy, .. } in read(client).await.unwrap_or_default().failures
    {
        if !remedy.is_empty() && is_meant(&service) {
            let line = print::sanitize(&format!("{service} is down: {output}; run: {remedy}"));
            // A closed pipe must not stop the command.
            let _ = writeln!(streams.err, "warning: {line}");
        }
    }
}
