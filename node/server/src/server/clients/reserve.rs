//! Places for the connections that exceed a limit of the whole process, and may bring a renewal.
//!
//! Only its first request shows what a connection is for. Idle ones would take all places, so a new connection displaces
//! the oldest one of its client that has brought no renewal.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use spine_registry::fair::Client;
use tokio::{sync::Notify, time::Instant};

use super::places::{Place, Places};
use crate::limits::RESERVE_GRACE;

#[derive(Debug)]
pub(super) struct SharedReserve {
    places: Places,
    /// Holders that have brought no renewal, the oldest first.
    idle: Mutex<VecDeque<Weak<ReservePlace>>>,
}

/// Place of one connection.
#[derive(Debug)]
pub(super) struct ReservePlace {
    client: Client,
    taken_at: Instant,
    /// `None` once another connection has it.
    place: Mutex<Option<Place>>,
    pub(super) displaced: Arc<Notify>,
}

impl SharedReserve {
    pub(super) fn new(places: usize) -> Self {
        Self { places: Places::shared(places, usize::MAX), idle: Mutex::default() }
    }

    pub(super) fn take(&self, client: &Client) -> Option<Arc<ReservePlace>> {
        let mut idle = self.idle.lock();
        idle.retain(|holder| holder.strong_count() > 0);
        let place = self.places.take(client).or_else(|| {
            let is_own =
                |holder: &Weak<ReservePlace>| holder.upgrade().is_some_and(|it| it.client == *client);
            let at = idle.iter().position(is_own)?;
            let oldest = idle[at].upgrade().filter(|oldest| oldest.taken_at.elapsed() >= RESERVE_GRACE)?;
            idle.remove(at);
            oldest.displaced.notify_one();
            oldest.place.lock().take()
        })?;
        let holder = Arc::new(ReservePlace {
            client: client.clone(),
            taken_at: Instant::now(),
            place: Some(place).into(),
            displaced: Arc::default(),
        });
        idle.push_back(Arc::downgrade(&holder));
        Some(holder)
    }

    /// Protects the place of a connection that has brought a renewal.
    pub(super) fn keep(&self, holder: &Arc<ReservePlace>) {
        self.idle.lock().retain(|other| other.as_ptr() != Arc::as_ptr(holder));
    }
}

impl ReservePlace {
    pub(super) fn is_lost(&self) -> bool {
        self.place.lock().is_none()
    }
}
