//! Status and age of a link, as one server can vouch for them. Every API reports these.

use std::time::Duration;

use spine_core::{
    Ttl, WallTime,
    link::{Link, LinkStatus},
};

use crate::NodeStatus;
pub use crate::hub::links::await_confirmation;

/// Time for which a copy counts as current without news. So an election on either side is no outage.
pub const DOWN_AFTER: Duration = Duration::from_secs(10);
const NO_LEADER: &str = "this server knows no leader, so it gets no changes";

/// Health of a link at one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkHealth<'a> {
    /// Its status.
    pub status: LinkStatus,
    /// Time since the copy was last known to be current: 0 while the link is up. `None` if it never was.
    pub age: Option<Ttl>,
    /// Reason why it is down.
    pub problem: Option<&'a str>,
}

impl<'a> LinkHealth<'a> {
    /// Only a leader records that a link is down. So a server without one doesn't repeat a stored "up".
    pub fn of(link: &'a Link, server: &NodeStatus, now: WallTime) -> Self {
        let silence = if server.leader.is_some() { Some(Duration::ZERO) } else { server.last_contact };
        Self::after(silence, link, now)
    }

    /// `silence` is the time without a leader; `None` if the server has heard none since its start.
    fn after(silence: Option<Duration>, link: &'a Link, now: WallTime) -> Self {
        let status = link.status();
        if status != LinkStatus::Up || silence.is_some_and(|silence| silence < DOWN_AFTER) {
            return Self { status, age: link.age(now), problem: link.problem.as_deref() };
        }
        let age = silence.map(|silence| Ttl::seconds(silence.as_secs())).or_else(|| link.since_current(now));
        Self { status: LinkStatus::Down, age, problem: Some(NO_LEADER) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_a_leader_calls_no_link_up() {
        let mut link = Link::default();
        (link.is_complete, link.current_at) = (true, Some(WallTime(100_000)));
        let after = |link: &Link, silence: Option<u64>| {
            let health = LinkHealth::after(silence.map(Duration::from_secs), link, WallTime(700_000));
            (health.status, health.age.map(|age| age.duration().as_secs()))
        };
        assert_eq!(after(&link, Some(9)), (LinkStatus::Up, Some(0)));
        assert_eq!(after(&link, Some(10)), (LinkStatus::Down, Some(10)));
        assert_eq!(after(&link, None), (LinkStatus::Down, Some(600)), "after a restart");
        link.problem = Some("silent".into());
        assert_eq!(after(&link, Some(10)), (LinkStatus::Down, Some(600)));
    }
}
