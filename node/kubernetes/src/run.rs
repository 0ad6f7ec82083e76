//! One replica of a sync: it waits for the lock, and copies for as long as it holds it.

mod term;

use std::{convert::Infallible, pin::pin, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use spine_client::{Client, proto as v1};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use self::term::Term;
use crate::{
    Error, Location, Problem, Report, Result, Settings,
    api::Api,
    lists::Lists,
    plan::{Claim, Memory, Neighbours, Plan, Write, plan},
    rows::{Rows, StoredNode, namespace_of},
};

/// Time after which a standby replaces a replica that hangs or was killed.
const LOCK_TTL: Duration = Duration::from_secs(10);
const RELEASE_TIME: Duration = Duration::from_secs(3);
/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(2);
/// Lookups of names that run at the same time.
const PARALLEL_LOOKUPS: usize = 16;

/// Changes that a sync would make.
#[derive(Debug)]
pub struct Preview {
    /// One line for each.
    pub changes: Vec<String>,
    /// Services that wouldn't be copied as they ask.
    pub problems: Vec<Problem>,
}

/// Copies until `stop` completes.
///
/// # Errors
/// A wrong setting or a missing right at the start, and a node that belongs to another. Later the sync logs each
/// failure and tries again, since the catalog has nobody else to follow Kubernetes.
pub async fn run(client: &Client, location: Location, settings: &Settings, stop: impl Future) -> Result<()> {
    let (api, mut stop) = (Api::new(location)?, pin!(stop));
    let (mut has_started, mut last_error) = (false, None);
    loop {
        let waiting = async {
            let node = settings.name.node();
            let stored = StoredNode::without_rows(client, &node).await?;
            // Without Kubernetes it takes the lock all the same, to report the outage. Each list checks the UID.
            let uid = match (api.cluster_uid().await, stored.owner(&node)?) {
                (Err(error), Some(owner)) if has_started || !error.is_lasting() => owner.to_owned(),
                (uid, _) => uid?,
            };
            check_owner(&stored, settings, &uid)?;
            let lock = client.lock(settings.name.lock()).ttl(LOCK_TTL);
            if lock.holder().await?.holder.is_some() {
                info!(
                    "waiting for the lock of {}, which another replica holds or an earlier run has left",
                    settings.name
                );
            }
            Ok::<_, Error>((uid, lock.acquire().await?))
        };
        let acquired = tokio::select! {
            acquired = waiting => acquired,
            _ = &mut stop => return Ok(()),
        };
        let error = match acquired {
            Err(error) => error,
            Ok((uid, lock)) => {
                let (lists, followed) = watch::channel(Lists::default());
                let mut term = Term::new(client, &lock, settings, &uid, followed);
                let error = tokio::select! {
                    biased;
                    _ = lock.lost() => Some(Error::LockLost),
                    _ = &mut stop => None,
                    never = Lists::follow(&api, &uid, &lists) => match never {},
                    Err(error) = term.run(has_started) => Some(error),
                };
                if term.has_copied() {
                    (has_started, last_error) = (true, None);
                }
                // Otherwise it ends with its lease.
                let _ = timeout(RELEASE_TIME, lock.release()).await;
                let Some(error) = error else { return Ok(()) };
                error
            }
        };
        if matches!(error, Error::NodeTaken(_)) || error.is_lasting() && !has_started {
            return Err(error);
        }
        if last_error.as_ref() != Some(&error) {
            warn!("{error}; trying again");
        }
        last_error = Some(error);
        tokio::select! {
            () = sleep(PAUSE) => {}
            _ = &mut stop => return Ok(()),
        }
    }
}

/// Compares both sides once, and writes nothing.
pub async fn preview(client: &Client, location: Location, settings: &Settings) -> Result<Preview> {
    let api = Api::new(location)?;
    let uid = api.cluster_uid().await?;
    let stored = StoredNode::read(client, &settings.name.node()).await?;
    check_owner(&stored, settings, &uid)?;
    let lists = watch::Sender::new(Lists::read(&api).await?).subscribe();
    let idle = Report::read(client, &settings.name).await.unwrap_or_default().idle;
    let Plan { writes, problems, .. } =
        decide(client, &lists, &stored.rows, settings, &mut Memory { idle, ..Memory::default() }).await?;
    let problems = problems.into_iter().map(|(key, reason)| Problem { service: key.to_string(), reason });
    Ok(Preview {
        changes: writes.iter().map(|write| describe(write, &stored.rows)).collect(),
        problems: problems.collect(),
    })
}

fn describe(write: &Write, rows: &Rows) -> String {
    let id = write.instance();
    let stored = rows.get(id).map(|row| &row.service.name);
    match (write, stored) {
        (Write::Put(service, state), None) => format!("add {id} to {}: {}", service.name, state.output()),
        (Write::Put(service, _), Some(_)) => format!("change {id} of {}", service.name),
        (Write::Check(_, state), _) => format!("mark {id}: {}", state.output()),
        (Write::Remove(_), _) => format!("remove {id} from {}", stored.map_or("", String::as_str)),
    }
}

/// Two clusters with one node would remove each other's instances.
fn check_owner(stored: &StoredNode, settings: &Settings, uid: &str) -> Result<()> {
    let (name, node) = (&settings.name, settings.name.node());
    match stored.owner(&node)? {
        Some(owner) if owner != uid => Err(Error::NodeTaken(format!(
            "the node {node} belongs to another Kubernetes cluster; choose another --name, or run \
             `spine sync remove {name}` if that cluster is gone"
        ))),
        None | Some(_) => Ok(()),
    }
}

/// Plans, and plans again if that needs lookups of names.
async fn decide(
    client: &Client,
    lists: &watch::Receiver<Lists>,
    rows: &Rows,
    settings: &Settings,
    memory: &mut Memory,
) -> Result<Plan> {
    let mut planned = plan(&lists.borrow(), rows, settings, memory);
    if !planned.questions.is_empty() {
        let lookups = stream::iter(planned.questions).map(|claim| async move {
            let others = others_of(client, &claim).await?;
            Ok::<_, Error>((claim, others))
        });
        memory
            .neighbours
            .extend(lookups.buffer_unordered(PARALLEL_LOOKUPS).try_collect::<Neighbours>().await?);
        planned = plan(&lists.borrow(), rows, settings, memory);
        // That a name was free isn't true for long.
        memory.neighbours.retain(|_, others| others.is_some());
    }
    memory.samples = std::mem::take(&mut planned.samples);
    memory.idle = std::mem::take(&mut planned.idle);
    Ok(planned)
}

/// Describes the instances with a name that aren't from the same namespace of some Kubernetes cluster.
async fn others_of(client: &Client, claim: &Claim) -> Result<Option<String>> {
    let mut request = v1::ServiceInstancesRequest { service: claim.name.clone(), ..Default::default() };
    loop {
        let page = client.catalog.instances_page(request.clone()).await?;
        if page.header.is_some_and(|header| header.restricted) {
            return Ok(Some("instances that the sync's token may not read".into()));
        }
        for v1::Instance { node, service, .. } in page.endpoints.into_iter().filter_map(|one| one.instance) {
            let service = service.unwrap_or_default();
            if namespace_of(&service) != Some(&claim.namespace) {
                return Ok(Some(format!("other instances, as on the node {node}")));
            }
            request.after = Some(v1::InstanceKey { node, id: service.id });
        }
        if !page.more {
            return Ok(None);
        }
    }
}

/// Result of a loop that only an error ends.
type Endless = Result<Infallible>;
