//! Requests of a stream: read within bounds, and decoded.

use std::{future::pending, sync::Arc};

use axum::body::{Body, BodyDataStream};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use prost::Message;
use spine_core::{Index, Rejection, ServiceName, limits::NAME_BYTES_MAX};
use spine_proto::{
    framing::Prefix,
    v1::{self, subscription::Services},
};
use spine_registry::{
    fair::Client,
    feed::{DnsScope, Form, Resume, Selector, Subscription},
    limits::FEED_SUBSCRIPTIONS_MAX,
    memory::{Budget, Reservation, UNCOUNTED_BODY_BYTES, Use},
    registry::{Context, Credential, Error},
};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::{
    decode::{self, Decoded},
    limits::{BODY_TIME_MAX, FEED_REQUEST_BYTES_MAX},
    unread::too_slow,
};

/// Memory of the refusal of one subscription, until it is sent.
const REFUSAL_BYTES: usize = 256;

/// [`v1::FollowRequest`] whose subscriptions are decoded one by one. Together they could take a hundred times their
/// size.
#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct FollowRequest {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) subscribe: Vec<Bytes>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) drop: Vec<u64>,
    #[prost(uint64, tag = "3")]
    pub(super) sync: u64,
}

/// Client's side of a stream.
pub(super) struct Requests {
    /// `None` once the client has closed it.
    body: Option<BodyDataStream>,
    received: BytesMut,
    /// Time by which the message that has begun must be complete.
    until: Option<Instant>,
    budget: Budget,
    client: Client,
    received_memory: Option<Reservation>,
}

impl Requests {
    pub(super) fn new(body: Body, budget: Budget, client: Client) -> Self {
        let body = Some(body.into_data_stream());
        Self { body, received: BytesMut::new(), until: None, budget, client, received_memory: None }
    }

    /// Waits for the next request, for ever if none follows. Also returns the memory for handling it. Dropping the
    /// future loses nothing.
    pub(super) async fn next(&mut self) -> Result<(FollowRequest, Option<Reservation>), Status> {
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(self.decode(message)?);
            }
            let Some(body) = &mut self.body else { return pending().await };
            let piece = if self.received.is_empty() {
                body.next().await
            } else {
                let until = *self.until.get_or_insert_with(|| Instant::now() + BODY_TIME_MAX);
                Box::pin(timeout_at(until, body.next())).await.map_err(|_| too_slow())?
            };
            match piece {
                Some(Ok(piece)) => {
                    self.received.extend_from_slice(&piece);
                    self.received_memory = None;
                    self.received_memory = self.reserve(self.received.capacity())?;
                }
                Some(Err(error)) => return Err(Status::from_error(error.into_inner())),
                None if self.received.is_empty() => self.body = None,
                None => return Err(undecodable("it ends early").into()),
            }
        }
    }

    fn take_message(&mut self) -> Decoded<Option<Bytes>> {
        let Some(prefix) = Prefix::read(&self.received) else { return Ok(None) };
        if prefix.is_compressed {
            return Err(undecodable("it is compressed"));
        }
        check_size("a request of the feed", prefix.length, FEED_REQUEST_BYTES_MAX)?;
        let Some(message) = prefix.take_message(&mut self.received) else { return Ok(None) };
        self.until = None;
        if self.received.is_empty() {
            (self.received, self.received_memory) = (BytesMut::new(), None);
        }
        Ok(Some(message))
    }

    fn decode(&self, message: Bytes) -> Decoded<(FollowRequest, Option<Reservation>)> {
        let bytes = message.len();
        let request = FollowRequest::decode(message).map_err(undecodable)?;
        if request.subscribe.len().max(request.drop.len()) > FEED_SUBSCRIPTIONS_MAX {
            let limit = FEED_SUBSCRIPTIONS_MAX as u64;
            return Err(Rejection::TooMany { what: "subscriptions in a request".into(), limit }.into());
        }
        let memory = self.reserve(2 * bytes + REFUSAL_BYTES * request.subscribe.len())?;
        Ok((request, memory))
    }

    fn reserve(&self, bytes: usize) -> Decoded<Option<Reservation>> {
        (bytes > UNCOUNTED_BODY_BYTES)
            .then(|| self.budget.try_reserve_for(&self.client, Use::Bodies, bytes as u64))
            .transpose()
    }
}

pub(super) fn undecodable(reason: impl std::fmt::Display) -> Error {
    Rejection::Invalid(format!("a request of the feed can't be decoded: {reason}").into()).into()
}

pub(super) fn check_size(what: &str, size: usize, limit: usize) -> Decoded<()> {
    if size > limit {
        return Err(Rejection::TooLarge { what: what.into(), size: size as u64, limit: limit as u64 }.into());
    }
    Ok(())
}

/// Decodes a subscription of the call with this context.
pub(super) fn subscription(wire: v1::Subscription, call: &Context) -> Decoded<Subscription> {
    let selector = match wire.services {
        Some(Services::Service(name)) => Selector::Service(decode::service_name(&name)?.folded()),
        Some(Services::Prefix(prefix)) if prefix.is_empty() => Selector::Prefix(ServiceName::least()),
        Some(Services::Prefix(prefix)) => Selector::Prefix(decode::service_name(&prefix)?.folded()),
        None => return decode::invalid("a subscription needs a service or a prefix"),
    };
    let credential = match wire.credential {
        Some(secret) => text(secret).map(Credential::Secret),
        None => call.credential.clone(),
    };
    Ok(Subscription {
        selector,
        cx: Context { credential, ..call.clone() },
        form: if wire.stored { Form::Stored } else { Form::Message },
        dns: wire.dns.map(dns_scope).transpose()?,
        resume: wire.resume.map(resume).transpose()?.unwrap_or_default(),
    })
}

fn dns_scope(wire: v1::DnsScope) -> Decoded<DnsScope> {
    check_size("the tag", wire.tag.len(), NAME_BYTES_MAX)?;
    Ok(DnsScope { host: decode::node_name(&wire.host)?, tag: text(wire.tag) })
}

fn resume(wire: v1::Resume) -> Decoded<Resume> {
    let digest = |list: &v1::KnownList| Ok((decode::service_name(&list.service)?.folded(), list.digest));
    let digests = wire.lists.iter().map(digest).collect::<Decoded<_>>()?;
    Ok(Resume { cluster_id: wire.cluster_id.into(), index: Index(wire.index), digests })
}

fn text(wire: String) -> Option<Arc<str>> {
    (!wire.is_empty()).then(|| wire.into())
}
