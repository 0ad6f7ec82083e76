//! One stream from a server of the exporter, until it fails.

use std::{convert::Infallible, fmt::Display, sync::Arc, time::Duration};

use spine_core::{
    Dialect, Endpoint, Index, InstanceId, InstanceKey, NodeName, Rejection, ServiceName,
    link::{CopyKey, Import, Link, LinkChange, LinkCopy, LinkRejection, Links, exported},
};
use spine_native::feed::decode_stored;
use spine_proto::v1::{
    self, enrollment_client::EnrollmentClient, follow_response::Kind, links_client::LinksClient,
};
use spine_registry::{Context, Error};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Request, Status, Streaming, transport::Channel};

use super::{
    Importer,
    pending::{Pending, Piece, Size},
    wan::use_wan_addresses,
};
use crate::{identity, propose};

/// Shortest time between two imports of a link.
const WRITE_EVERY: Duration = Duration::from_millis(100);
/// Time beyond the interval of beats after which a server counts as silent.
const SILENCE_SLACK: Duration = Duration::from_millis(2_500);
/// Longest interval of beats that an exporter may announce.
const BEAT_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Greatest age of the leader's confirmation in a beat. An exporter of release 0.6.0 doesn't tell the age.
const LAG_MAX: Duration = Duration::from_secs(3);
/// Time in which the agents of a restored exporter register again what its backup lacks.
const REMOVAL_DELAY: Duration = Duration::from_mins(1);
/// Size limit of a message. A piece has about 64 KiB, and one instance more.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Calls of which the fastest is the round trip.
const PINGS: usize = 3;

/// End of a stream.
pub(super) struct End {
    pub(super) reason: String,
    /// True if the next stream will most likely end the same way, after another snapshot.
    pub(super) will_recur: bool,
}

impl End {
    fn passing(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), will_recur: false }
    }

    fn lasting(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), will_recur: true }
    }
}

/// Time for which a restored exporter was seen to serve. It outlives a stream, because each may be short.
#[derive(Default)]
pub(super) struct RemovalDelay {
    cluster_id: String,
    served: Duration,
}

impl RemovalDelay {
    fn is_over_after(&mut self, cluster_id: &str, served: Duration) -> bool {
        if self.cluster_id != cluster_id {
            *self = Self { cluster_id: cluster_id.to_owned(), served: Duration::ZERO };
        }
        self.served += served;
        self.served >= REMOVAL_DELAY
    }
}

/// Follows the export at one of the exporter's servers. Each attempt takes the next one.
pub(super) async fn follow(importer: &Importer, attempt: usize, delay: &mut RemovalDelay) -> End {
    let following = async {
        let identity = identity::read(&*importer.registry, &importer.name).map_err(End::passing)?;
        let addresses = identity.addresses();
        let address = addresses
            .get(attempt % addresses.len().max(1))
            .ok_or_else(|| End::passing("it has no address"))?;
        let channel = identity.connect(address).await.map_err(End::passing)?;
        let mut stream = Stream::new(importer, address, delay)?;
        let messages = timeout(BEAT_INTERVAL_MAX, stream.open(channel, &identity.token())).await;
        stream.run(messages.map_err(|_| stream.silent())??).await
    };
    let Err(end) = following.await;
    end
}

struct Stream<'a> {
    importer: &'a Importer,
    address: &'a str,
    /// The link as it is stored, and the version that this stream has compared with.
    link: Arc<Link>,
    pending: Pending,
    /// Id of the exporting cluster, from the first beat on.
    cluster_id: Option<Arc<str>>,
    index: Index,
    members_index: Option<u64>,
    is_synced: bool,
    delay: &'a mut RemovalDelay,
    /// True while removals wait for the agents of a restored exporter.
    delays_removals: bool,
    silence_max: Duration,
    /// Time at which the last beat was made, and its own count of milliseconds.
    last_beat: (Instant, u64),
    /// Time of the last beat with a leader whose changes aren't all written.
    vouched_at: Option<Instant>,
    /// Time by which the last such beat may look later than the exporter's writes that it covers.
    vouched_lag: Duration,
    next_write: Instant,
    /// Reason for which a list was refused. The stream goes on to the end of the snapshot, whose removals may make room
    /// for the next stream, and then ends.
    lack_of_room: Option<End>,
}

impl<'a> Stream<'a> {
    fn new(importer: &'a Importer, address: &'a str, delay: &'a mut RemovalDelay) -> Result<Self, End> {
        let state = importer.registry.hub().newest();
        let link =
            state.links().get(&importer.name).ok_or_else(|| End::passing("the link was removed"))?.clone();
        let now = Instant::now();
        Ok(Self {
            importer,
            address,
            pending: Pending::new(&state.links().copy(&link.name)),
            link,
            cluster_id: None,
            index: Index(0),
            members_index: None,
            is_synced: false,
            delay,
            delays_removals: false,
            silence_max: BEAT_INTERVAL_MAX,
            last_beat: (now, 0),
            vouched_at: None,
            vouched_lag: LAG_MAX,
            next_write: now,
            lack_of_room: None,
        })
    }

    async fn open(&mut self, channel: Channel, token: &str) -> Result<Streaming<v1::FollowResponse>, End> {
        let mut round_trip = Duration::MAX;
        for _ in 0..PINGS {
            let began = Instant::now();
            EnrollmentClient::new(channel.clone())
                .describe(v1::DescribeRequest {})
                .await
                .map_err(|status| self.failed(&status))?;
            round_trip = round_trip.min(began.elapsed());
        }
        let mut request = Request::new(v1::FollowExportRequest {
            cluster_id: self.link.cluster_id.to_string(),
            index: self.link.exporter_index.0,
        });
        request
            .metadata_mut()
            .insert("authorization", format!("Bearer {token}").parse().map_err(End::passing)?);
        let mut client = LinksClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let messages = client.follow_export(request).await.map_err(|status| self.failed(&status))?;
        self.last_beat.0 = Instant::now();
        self.importer.contact.send_modify(|contact| contact.round_trip = round_trip);
        Ok(messages.into_inner())
    }

    async fn run(&mut self, mut messages: Streaming<v1::FollowResponse>) -> Result<Infallible, End> {
        loop {
            let has_import = self.has_import();
            let reads = self.lack_of_room.is_none() || !self.may_remove();
            if let Some(end) = self.lack_of_room.take_if(|_| !reads && !has_import) {
                return Err(end);
            }
            let is_current = self.is_synced && !has_import && self.lack_of_room.is_none();
            if let Some(at) = self.vouched_at.take_if(|_| is_current) {
                self.importer.contact.send_modify(|contact| {
                    contact.current_at = Some(at);
                    (contact.lacks_room, contact.problem) = (false, None);
                });
                // Delayed removals leave instances in the copy that the exporter lacks.
                if let Some(at) = at.checked_sub(self.vouched_lag).filter(|_| !self.delays_removals) {
                    self.importer.registry.hub().link_confirmations().record(&self.link.name, at);
                }
            }
            tokio::select! {
                biased;
                () = sleep_until(self.next_write), if has_import => self.write().await?,
                message = timeout(self.silence_max, messages.message()), if reads && !self.pending.is_full() => {
                    let taken = match message {
                        Ok(Ok(Some(message))) => self.take(message),
                        Ok(Ok(None)) => Err(End::passing(format!("{} has ended the stream", self.address))),
                        Ok(Err(status)) => Err(self.failed(&status)),
                        Err(_) => Err(self.silent()),
                    };
                    // The copy may have only the beginning of a long list.
                    while taken.is_err() && !self.pending.is_empty(self.may_remove()) {
                        self.write().await?;
                    }
                    taken?;
                }
            }
        }
    }

    fn take(&mut self, message: v1::FollowResponse) -> Result<(), End> {
        let (copy, room) = self.copy()?;
        match message.kind {
            Some(Kind::Beat(beat)) => self.take_beat(&beat)?,
            Some(_) if self.cluster_id.is_none() => {
                return Err(End::lasting("the exporter hasn't begun with a beat"));
            }
            Some(Kind::Update(update)) => {
                self.index = self.index.max(Index(update.index));
                if let Err(needed) = self.pending.add(self.decode(&update)?, &copy, room) {
                    let too_large =
                        LinkRejection::TooLarge { link: self.link.name.clone(), share: room.bytes };
                    let lack = if needed.bytes > room.bytes {
                        too_large.to_string()
                    } else {
                        no_memory(room).reason
                    };
                    let end = End::lasting(format!("{} doesn't fit: {lack}", update.service));
                    self.importer.contact.send_modify(|contact| {
                        (contact.lacks_room, contact.problem) = (true, Some(end.reason.clone()));
                    });
                    self.lack_of_room = Some(end);
                }
                if self.pending.open_memory() > room.memory {
                    return Err(no_memory(room));
                }
                // A reason for being down that will recur stays until the copy is current.
                self.importer.contact.send_if_modified(|contact| {
                    contact.progress_at = Some(Instant::now());
                    false
                });
            }
            Some(Kind::Synced(_)) => {
                self.pending.end_snapshot(&copy, self.link.is_complete);
                self.is_synced = true;
            }
            Some(Kind::Ended(_)) | None => {}
        }
        Ok(())
    }

    fn take_beat(&mut self, beat: &v1::FeedBeat) -> Result<(), End> {
        let now = Instant::now();
        if self.cluster_id.is_none() {
            let id: Arc<str> = beat.cluster_id.as_str().into();
            if self.link.former_cluster_ids.contains(&id) {
                return Err(End::passing(format!(
                    "{} belongs to the cluster that a restore has replaced; to go back to it, use `spine link add --replace`",
                    self.address
                )));
            }
            let is_restored = !self.link.cluster_id.is_empty() && self.link.cluster_id != id;
            self.delays_removals = is_restored || self.link.delays_removals;
            self.cluster_id = Some(id);
        }
        if !beat.has_leader && !beat.is_ready {
            return Err(End::passing(format!("{} has no leader", self.address)));
        }
        if self.members_index.replace(beat.members_index).is_some_and(|known| known != beat.members_index) {
            self.importer.renewal.notify_one();
        }
        self.silence_max =
            Duration::from_millis(beat.interval_ms.into()).min(BEAT_INTERVAL_MAX) + SILENCE_SLACK;
        // A beat may have waited in a buffer. The exporter's clock says when it was made, give or take its drift.
        let passed = Duration::from_millis(beat.since_sync_ms.saturating_sub(self.last_beat.1));
        let made_at = self.last_beat.0.checked_add(passed + passed / 100).map_or(now, |at| at.min(now));
        if self.delays_removals && beat.has_leader {
            let served = made_at.saturating_duration_since(self.last_beat.0);
            self.delays_removals = !self.delay.is_over_after(&beat.cluster_id, served);
        }
        self.last_beat = (made_at, beat.since_sync_ms);
        if beat.has_leader {
            self.vouched_at = Some(made_at);
            let lag = if beat.lag_ms == 0 { LAG_MAX } else { Duration::from_millis(beat.lag_ms.into()) };
            // `made_at` includes the way of the fastest beat, and the allowance for drift.
            self.vouched_lag = lag + self.importer.contact.borrow().round_trip + passed / 100;
        }
        Ok(())
    }

    fn decode(&self, update: &v1::ListUpdate) -> Result<Piece, End> {
        let service = ServiceName::parse(&update.service).map_err(End::lasting)?.folded();
        let key = |key: &v1::InstanceRef| {
            Ok(InstanceKey { node: NodeName::parse(&key.node)?, id: InstanceId::parse(&key.id)? })
        };
        let removed = update
            .removed
            .iter()
            .map(key)
            .collect::<Result<_, spine_core::NameError>>()
            .map_err(End::lasting)?;
        let mut rows: Vec<Endpoint> = Vec::new();
        for bytes in &update.stored {
            let unreadable =
                |error| End::lasting(format!("an instance can't be read ({error}); upgrade this cluster"));
            rows.extend(exported(&decode_stored(bytes).map_err(unreadable)?));
        }
        if rows.iter().any(|row| CopyKey::of(row).service != service) {
            return Err(End::lasting(format!(
                "the exporter's list of {service} has an instance of another service"
            )));
        }
        if self.link.uses_wan_addresses {
            rows.iter_mut().for_each(use_wan_addresses);
        }
        Ok(Piece { service, reset: update.reset, removed, rows, complete: update.complete })
    }

    /// A snapshot may still bring an instance under another name.
    fn may_remove(&self) -> bool {
        self.is_synced && !self.delays_removals
    }

    /// True if the stored link lacks something that this stream knows.
    fn has_import(&self) -> bool {
        let Some(cluster_id) = &self.cluster_id else { return false };
        !self.pending.is_empty(self.may_remove())
            || self.is_synced && !self.link.is_complete && self.lack_of_room.is_none()
            || *cluster_id != self.link.cluster_id
            || self.delays_removals != self.link.delays_removals
    }

    async fn write(&mut self) -> Result<(), End> {
        let (puts, removals) = self.pending.batch(self.may_remove());
        let completes =
            self.is_synced && self.lack_of_room.is_none() && self.pending.is_empty(self.may_remove());
        if completes && !self.link.is_complete {
            self.importer.contact.send_modify(|contact| contact.completed_at = Some(Instant::now()));
        }
        let import = Import {
            link: self.link.name.clone(),
            follows: self.link.version,
            cluster_id: self.cluster_id.clone().unwrap_or_default(),
            exporter_index: self.index,
            puts,
            removals,
            completes,
            delays_removals: self.delays_removals,
        };
        let registry = &*self.importer.registry;
        let version = match propose(registry, &Context::new(Dialect::Internal), LinkChange::Import(import))
            .await
        {
            Ok(version) => version,
            Err(error @ Error::Refused(Rejection::Link(LinkRejection::Changed(_)))) => {
                return Err(End::passing(error));
            }
            Err(error @ Error::Refused(_)) => return Err(End::lasting(error)),
            Err(error) => return Err(End::passing(format!("this cluster can't store the copy: {error}"))),
        };
        let stored = registry
            .hub()
            .newest()
            .links()
            .get(&self.link.name)
            .filter(|link| link.version == version)
            .cloned();
        self.link = stored.ok_or_else(changed)?;
        // From the end of the write, so that changes gather also if writes are slow.
        self.next_write = Instant::now() + WRITE_EVERY;
        Ok(())
    }

    /// The copy, and the size that it may have. It fails if the copy isn't the one that this stream has made, as after
    /// it has expired.
    fn copy(&self) -> Result<(LinkCopy, Size), End> {
        let registry = &self.importer.registry;
        let state = registry.hub().newest();
        state
            .links()
            .get(&self.link.name)
            .filter(|link| link.version == self.link.version)
            .ok_or_else(changed)?;
        let capacity =
            registry.state_capacity().unwrap_or_else(|| registry.memory().limit().state_capacity());
        let [bytes, memory] =
            [state.quota(), capacity].map(|all| Links::share(all, state.links().all().count()));
        Ok((state.links().copy(&self.link.name), Size { bytes, memory }))
    }

    fn failed(&self, status: &Status) -> End {
        End::passing(format!("{}: {}", self.address, status.message()))
    }

    fn silent(&self) -> End {
        End::passing(format!("{} doesn't answer", self.address))
    }
}

fn changed() -> End {
    End::passing("the copy has changed meanwhile")
}

fn no_memory(room: Size) -> End {
    End::lasting(format!(
        "the copy needs more than the {} MiB of memory that each link may take: export fewer services, or raise the servers' \
         --memory-limit",
        room.memory >> 20
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_streams_add_up_to_the_delay_and_another_restore_begins_it_again() {
        let mut delay = RemovalDelay::default();
        let after_half = ["a", "b", "b"].map(|cluster| delay.is_over_after(cluster, REMOVAL_DELAY / 2));
        assert_eq!(after_half, [false, false, true]);
    }
}
