//! Messages of a stream.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use prost::Message;
use spine_proto::v1;
use spine_registry::{
    feed::{self, Beat, Form},
    registry::Error,
};
use tonic::Status;

use super::{requests::check_size, stored::encode_stored};
use crate::{encode, limits::FEED_INSTANCE_BYTES_MAX};

/// [`v1::FollowResponse`] with a [`ListUpdate`]. One field is set.
#[derive(Message)]
pub(super) struct FollowResponse {
    #[prost(message, optional, tag = "1")]
    update: Option<ListUpdate>,
    #[prost(uint64, optional, tag = "2")]
    synced: Option<u64>,
    #[prost(message, optional, tag = "3")]
    ended: Option<v1::SubscriptionEnd>,
    #[prost(message, optional, tag = "4")]
    beat: Option<v1::FeedBeat>,
}

/// [`v1::ListUpdate`] whose endpoints are encoded already.
#[derive(Message)]
struct ListUpdate {
    #[prost(uint64, tag = "1")]
    subscription: u64,
    #[prost(string, tag = "2")]
    service: String,
    #[prost(bool, tag = "3")]
    reset: bool,
    #[prost(message, repeated, tag = "4")]
    removed: Vec<v1::InstanceRef>,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    endpoints: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "6")]
    stored: Vec<Bytes>,
    #[prost(bool, tag = "7")]
    complete: bool,
    #[prost(uint64, tag = "8")]
    index: u64,
    #[prost(bool, tag = "9")]
    restricted: bool,
    #[prost(fixed64, tag = "10")]
    digest: u64,
    #[prost(uint64, tag = "11")]
    credential_expires_ms: u64,
    #[prost(btree_map = "string, uint32", tag = "12")]
    version_shares: BTreeMap<String, u32>,
}

/// Encodes a piece of a list.
///
/// # Errors
/// An instance doesn't fit into a message.
pub(super) fn update(subscription: u64, piece: &feed::ListUpdate) -> Result<FollowResponse, Error> {
    let removed = piece
        .removed
        .iter()
        .map(|key| v1::InstanceRef { node: key.node.to_string(), id: key.id.to_string() });
    let mut update = ListUpdate {
        subscription,
        service: piece.service.to_string(),
        reset: piece.reset,
        removed: removed.collect(),
        version_shares: piece.shares.0.clone(),
        ..ListUpdate::default()
    };
    for instance in &piece.instances {
        let (list, bytes) = match piece.form {
            Form::Message => (
                &mut update.endpoints,
                instance.encoded(piece.form, |row| encode::endpoint(row).encode_to_vec()),
            ),
            Form::Stored => (&mut update.stored, instance.encoded(piece.form, encode_stored)),
        };
        check_size("an instance with its node and its checks", bytes.len(), FEED_INSTANCE_BYTES_MAX)?;
        list.push(bytes);
    }
    if let Some(head) = piece.head {
        update.complete = true;
        update.index = head.index.0;
        update.restricted = head.is_restricted;
        update.digest = head.digest;
        update.credential_expires_ms = head.credential_expires.map_or(0, |at| at.0);
    }
    Ok(FollowResponse { update: Some(update), ..FollowResponse::default() })
}

pub(super) fn synced(subscription: u64) -> FollowResponse {
    FollowResponse { synced: Some(subscription), ..FollowResponse::default() }
}

pub(super) fn ended(subscription: u64, error: Error) -> FollowResponse {
    let status = Status::from(error);
    let code = status.metadata().get("spine-code").and_then(|code| code.to_str().ok());
    let end = v1::SubscriptionEnd {
        subscription,
        status: status.code().into(),
        code: code.unwrap_or_default().to_owned(),
        message: status.message().to_owned(),
    };
    FollowResponse { ended: Some(end), ..FollowResponse::default() }
}

pub(super) fn beat(Beat { cluster, is_first, index, lag, sync, since_sync }: &Beat) -> FollowResponse {
    let millis = |time: Duration| u32::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX);
    let beat = v1::FeedBeat {
        cluster_id: cluster.id.to_string(),
        index: index.0,
        has_leader: lag.is_some(),
        interval_ms: millis(cluster.beat_interval),
        lag_ms: lag.map_or(0, millis),
        sync: *sync,
        since_sync_ms: u64::try_from(since_sync.as_millis()).unwrap_or(u64::MAX),
        is_ready: cluster.is_ready,
        members_index: cluster.members_index.0,
        allows_by_default: cluster.allows_by_default,
        datacenter: if *is_first { cluster.datacenter.to_string() } else { String::new() },
    };
    FollowResponse { beat: Some(beat), ..FollowResponse::default() }
}
