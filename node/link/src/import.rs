//! Importer's side of the links. The leader runs three loops for each:
//!
//! | loop | job |
//! |---|---|
//! | [`stream`] | follows the export at one server after the other, and writes the changes |
//! | [`status`] | records that the link is up or down, whatever the stream is waiting for |
//! | `renew` | learns the exporter's new CAs and addresses |

mod pending;
mod status;
mod stream;
mod wan;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use spine_core::{Dialect, Index, link::LinkChange};
use spine_registry::{Context, Registry, Role, link::DOWN_AFTER};
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use self::status::Contact;
use crate::{identity, propose};

/// Interval in which a server looks for links, and whether it leads.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Longest time between two renewals. An exporter's former CA is trusted so long.
const RENEW_EVERY: Duration = Duration::from_mins(1);
/// Shortest pause between two renewals.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);
/// Time at a server after which the next one is tried without a pause.
const STREAM_PAUSE: Duration = Duration::from_millis(500);
/// Longest pause after a stream that may have cost a snapshot in vain.
const STREAM_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Keeps the copies of all links current while this server leads. It never returns.
pub async fn import(registry: Arc<dyn Registry>) {
    // Dropping a set ends its task.
    let mut running = BTreeMap::<(Arc<str>, Index), JoinSet<()>>::new();
    let mut leader_seen: Option<Instant> = None;
    loop {
        let server = registry.status();
        let follows_outage = leader_seen.is_none_or(|at| at.elapsed() >= DOWN_AFTER);
        if server.leader.is_some() {
            leader_seen = Some(Instant::now());
        }
        let mut wanted: Vec<_> =
            registry.hub().newest().links().all().map(|link| (link.name.clone(), link.added)).collect();
        registry.hub().link_confirmations().retain(|name| wanted.iter().any(|(link, _)| **link == *name));
        wanted.retain(|_| server.role == Role::Leader);
        running.retain(|link, task| wanted.contains(link) && task.try_join_next().is_none());
        for (name, added) in wanted {
            running.entry((name.clone(), added)).or_insert_with(|| {
                let importer = Importer {
                    registry: registry.clone(),
                    name,
                    added,
                    follows_outage,
                    contact: watch::Sender::default(),
                    renewal: Notify::new(),
                };
                JoinSet::from_iter([Box::pin(importer.run())])
            });
        }
        sleep(LOOK_EVERY).await;
    }
}

/// One link at the leader.
struct Importer {
    registry: Arc<dyn Registry>,
    name: Arc<str>,
    /// Index at which the link was added.
    added: Index,
    /// True if this server knew no leader for a while before it began to lead. Nobody has imported in that time.
    follows_outage: bool,
    contact: watch::Sender<Contact>,
    /// Asks for a renewal before its time.
    renewal: Notify,
}

impl Importer {
    async fn run(self) {
        tokio::join!(self.follow(), status::report(&self), self.renew());
    }

    async fn follow(&self) {
        let mut pause = STREAM_PAUSE;
        let mut delay = stream::RemovalDelay::default();
        for attempt in 0..usize::MAX {
            let began = Instant::now();
            let end = stream::follow(self, attempt, &mut delay).await;
            tracing::debug!(link = %self.name, reason = end.reason, "the stream of a link has ended");
            self.contact.send_modify(|contact| contact.problem = Some(end.reason));
            self.renewal.notify_one();
            pause = if end.will_recur { STREAM_PAUSE_MAX.min(2 * pause) } else { STREAM_PAUSE };
            sleep(if end.will_recur { pause } else { pause.saturating_sub(began.elapsed()) }).await;
        }
    }

    async fn renew(&self) {
        loop {
            if let Err(reason) = self.renew_once().await {
                // The stream reports the same problem.
                tracing::debug!(link = %self.name, reason, "can't renew the identity of a link");
            }
            sleep(RENEWAL_PAUSE).await;
            let _ = timeout(RENEW_EVERY, self.renewal.notified()).await;
        }
    }

    async fn renew_once(&self) -> Result<(), String> {
        let known = identity::read(&*self.registry, &self.name)?;
        let Some(new) = known.renewed().await.map_err(|error| error.to_string())? else { return Ok(()) };
        let cx = Context::new(Dialect::Internal);
        let identity = identity::encrypt(&*self.registry, &cx, &self.name, &new)
            .await
            .map_err(|error| error.to_string())?;
        let change = LinkChange::SetIdentity { link: self.name.clone(), added: self.added, identity };
        propose(&*self.registry, &cx, change).await.map(drop).map_err(|error| error.to_string())
    }
}
