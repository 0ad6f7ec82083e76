//! Count of the hosts' leases that have ended at any time of a run, and of their failed TTL checks.

use std::time::Duration;

use serde::Deserialize;
use spine_tests::{cluster::Cluster, http};

use crate::{BenchResult, secure::ROOT_TOKEN};

/// One request shows all leases at the same moment, and all critical checks. With `stale` it needs no leader.
const TARGET: &str = "/v1/health/state/any?stale&filter=CheckID%3D%3DserfHealth+or+Status%3D%3Dcritical";
const COUNTED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    pub(super) granted: u32,
    pub(super) lost: u32,
    /// TTL checks of instances that are critical now.
    pub(super) failed_checks: u32,
}

/// Check `serfHealth` of a host or a server, or a critical check of an instance.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    #[serde(rename = "Type")]
    kind: String,
    #[serde(default)]
    service_name: String,
    create_index: u64,
    modify_index: u64,
}

impl Leases {
    /// Asks all running servers at once. The greatest count is that of the newest state.
    pub(super) fn count(cluster: &Cluster) -> BenchResult<Self> {
        let client = http::builder().timeout(COUNTED_WITHIN).build()?;
        let ask = |server| -> reqwest::Result<Self> {
            let response = client.get(format!("http://{server}{TARGET}")).bearer_auth(ROOT_TOKEN).send()?;
            Ok(Self::among(&response.error_for_status()?.json::<Vec<_>>()?))
        };
        let counts: Vec<_> = std::thread::scope(|scope| {
            let servers = cluster.running().map(|at| cluster.http(at));
            let threads: Vec<_> = servers.map(|server| scope.spawn(move || ask(server))).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        let greatest =
            counts.into_iter().max_by_key(|count| count.as_ref().ok().map(|it| (it.granted, it.lost)));
        let greatest = greatest.ok_or("no server runs that could count the leases")?;
        Ok(greatest.map_err(|error| format!("no server has counted the leases: {error}"))?)
    }

    fn among(checks: &[Check]) -> Self {
        // The checks of servers have no TTL. A renewal keeps the index, so only a lease's end changes it.
        checks.iter().filter(|check| check.kind == "ttl").fold(Self::default(), |sum, check| {
            let is_lease = check.service_name.is_empty();
            Self {
                granted: sum.granted + u32::from(is_lease),
                lost: sum.lost + u32::from(is_lease && check.modify_index != check.create_index),
                failed_checks: sum.failed_checks + u32::from(!is_lease),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, Leases};

    #[test]
    fn a_lease_that_has_ever_ended_is_lost() {
        let checks = r#"[
            {"Node": "server", "Status": "passing", "Type": "", "CreateIndex": 2, "ModifyIndex": 9},
            {"Node": "kept", "Status": "passing", "Type": "ttl", "CreateIndex": 4, "ModifyIndex": 4},
            {"Node": "gone", "Status": "critical", "Type": "ttl", "CreateIndex": 5, "ModifyIndex": 15},
            {"ServiceName": "web", "Status": "critical", "Type": "ttl", "CreateIndex": 7, "ModifyIndex": 17},
            {"Node": "back", "Status": "passing", "Type": "ttl", "CreateIndex": 6, "ModifyIndex": 16}
        ]"#;
        let checks: Vec<Check> = serde_json::from_str(checks).unwrap();
        assert_eq!(Leases::among(&checks), Leases { granted: 3, lost: 2, failed_checks: 1 });
    }
}
