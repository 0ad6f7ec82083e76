//! Updates the servers of a pool from the members of the cluster, for as long as the pool exists.

use std::{sync::Weak, time::Duration};

use spine_proto::v1;
use tokio::time::sleep;

use super::{Pool, Shared};
use crate::error::{Kind, Result};

/// Interval between two reads of the members. They are also read when a server has failed.
const READ_EVERY: Duration = Duration::from_secs(10);
/// Shortest time between two reads. Servers often fail together.
const READ_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// Deadline of a read, which covers all servers that are tried.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// Reads the members repeatedly until the pool is dropped.
pub(super) async fn follow(pool: Weak<Shared>) {
    loop {
        let Some(shared) = pool.upgrade() else { return };
        let lost = shared.lost.clone();
        let pool_of_now = Pool { shared, deadline: READ_WITHIN, is_for_host: false, is_anonymous: false };
        // A failed read leaves the servers unchanged.
        if let Ok(mut members) = members(&pool_of_now).await {
            // Failed members are tried last, but they stay in the list: they may be back before the next
            // read.
            members.sort_by_key(|member| member.failed);
            let reached = members.iter().map(|member| member.grpc_address.as_str());
            let usable = reached.filter(|address| !address.is_empty() && pool_of_now.may_use(address));
            pool_of_now.shared.servers.learn(usable);
        }
        drop(pool_of_now);
        sleep(READ_AGAIN_AFTER).await;
        tokio::select! {
            biased;
            () = lost.notified() => {}
            () = sleep(READ_EVERY) => {}
        }
    }
}

/// Members as the leader confirms them. A removed server that doesn't know about its removal would return
/// outdated ones.
async fn members(pool: &Pool) -> Result<Vec<v1::Member>> {
    let request = v1::ListMembersRequest { consistency: v1::Consistency::Linearizable.into() };
    let answer: v1::ListMembersResponse = pool.call(Kind::Read, request).await?;
    Ok(answer.members)
}
