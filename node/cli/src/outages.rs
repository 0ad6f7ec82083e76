//! Warnings about the problems of services that their checks don't show, such as a split that leads to no instance.

use std::time::Duration;

use spine_client::{Client, Error, proto as v1};

use super::{Streams, print};

/// Time for the question. Its answer is only a warning, and must not hold a command up.
const ASKED_WITHIN: Duration = Duration::from_secs(2);

/// Overview, which names the problems.
pub(crate) async fn read(client: &Client) -> Result<v1::GetOverviewResponse, Error> {
    client.within(ASKED_WITHIN).admin.overview().await
}

/// Warns of those of some services that are down, as after a write.
pub(crate) async fn warn(client: &Client, streams: &mut Streams<'_>, is_meant: impl Fn(&str) -> bool) {
    let problems = read(client).await.unwrap_or_default().failures;
    print_all(streams, problems.iter().filter(|it| it.state == "down" && is_meant(&it.service)));
}

/// Warns of all problems of one service, or of all services for an empty name, beside a list that shows only checks.
pub(crate) async fn note(client: &Client, streams: &mut Streams<'_>, service: &str) {
    let problems =
        client.within(ASKED_WITHIN).admin.service_overview(service).await.unwrap_or_default().failures;
    let is_meant =
        |name: &str| !name.is_empty() && (service.is_empty() || name.eq_ignore_ascii_case(service));
    print_all(streams, problems.iter().filter(|it| is_meant(&it.service)));
}

fn print_all<'a>(streams: &mut Streams<'_>, problems: impl Iterator<Item = &'a v1::FailingSubject>) {
    for v1::FailingSubject { service, state, output, remedy, .. } in
        problems.filter(|it| !it.remedy.is_empty())
    {
        let line = print::sanitize(&format!("{service} is {state}: {output}; run: {remedy}"));
        // A closed pipe must not stop the command.
        let _ = writeln!(streams.err, "warning: {line}");
    }
}
