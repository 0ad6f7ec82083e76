//! Exporter's side of a link: the feed, reduced to what one importer gets.
//!
//! The feed is read with the server's own rights. Rights would filter nothing in the modes `open` and `writes`, so the
//! patterns are the filter, and the importer's token needs no right to anything.

use std::sync::Arc;

use spine_core::{
    Dialect, Index, Rejection, State,
    identity::IdentityRole,
    link::{LinkRejection, ServicePattern, exported},
};
use spine_native::feed::encode_stored;
use spine_proto::v1::{self, follow_response::Kind};
use spine_registry::{
    Context, Error, Read, Registry,
    access::hash_secret,
    fair::Client,
    feed::{Beat, Follower, Form, ListUpdate, Message, Resume, Selector, Subscription},
};

/// Stream to one importer.
pub(crate) struct Export {
    registry: Arc<dyn Registry>,
    cx: Context,
    /// Name of the importer, and its patterns, when the stream began.
    importer: (Arc<str>, Vec<Arc<str>>),
    follower: Follower,
    /// Number of subscriptions whose snapshots aren't complete. `None` once the importer knows that all are.
    unsynced: Option<usize>,
    has_beaten: bool,
}

impl Export {
    /// Fails at a server without a leader, so that the importer tries another one.
    pub(crate) async fn open(
        registry: Arc<dyn Registry>,
        cx: Context,
        request: v1::FollowExportRequest,
    ) -> Result<Self, Error> {
        registry.consistent_view(&cx).await?;
        let importer = importer(&registry.hub().newest(), &cx)?;
        let patterns = ServicePattern::disjoint(&importer.1)?;
        let mut follower = Follower::open(&registry, Client::of(&*registry, &cx), Box::new(|| None))?;
        let resume = Resume {
            cluster_id: request.cluster_id.into(),
            index: Index(request.index),
            digests: Vec::new(),
        };
        for (id, pattern) in (0..).zip(&patterns) {
            let selector = match pattern {
                ServicePattern::Name(name) => Selector::Service(name.clone()),
                ServicePattern::Prefix(prefix) => Selector::Prefix(prefix.clone()),
            };
            let own = Context::new(Dialect::Internal);
            follower.subscribe(
                id,
                Subscription { selector, cx: own, form: Form::Stored, dns: None, resume: resume.clone() },
            )?;
        }
        Ok(Self { registry, cx, importer, follower, unsynced: Some(patterns.len()), has_beaten: false })
    }

    /// Waits for the next message. The first one is a beat.
    pub(crate) async fn next(&mut self) -> Result<Kind, Error> {
        loop {
            if self.unsynced.take_if(|left| *left == 0 && self.has_beaten).is_some() {
                return Ok(Kind::Synced(0));
            }
            let message = self.follower.next().await?;
            // After the wait, so that nothing is sent that was registered after a revocation.
            if importer(&self.registry.hub().newest(), &self.cx)? != self.importer {
                return Err(Rejection::from(LinkRejection::Changed(self.importer.0.clone())).into());
            }
            match message {
                Message::Update(_, update) => return Ok(Kind::Update(encode_update(&update))),
                Message::Synced(_) => self.unsynced = self.unsynced.map(|left| left - 1),
                Message::Ended(_, error) => return Err(error),
                Message::Beat(beat) => {
                    self.has_beaten = true;
                    return Ok(Kind::Beat(encode_beat(&beat)));
                }
            }
        }
    }
}

/// Name and patterns of the cluster whose token a call has, in every mode of access control.
fn importer(state: &State, cx: &Context) -> Result<(Arc<str>, Vec<Arc<str>>), Error> {
    let token = cx
        .credential
        .as_ref()
        .and_then(|secret| state.governance().token_with_secret(&hash_secret(secret.secret())));
    let identity = token.and_then(|token| state.identities().with_token(&token.accessor));
    let cluster = identity.filter(|identity| identity.role == IdentityRole::Cluster).ok_or_else(|| {
        Error::Unsafe(
            "the exporter doesn't know this link, or has revoked it: get a new invitation from `spine invite cluster`, and \
             use it with `spine link add --replace`"
                .into(),
        )
    })?;
    Ok((cluster.name.clone(), cluster.exports.clone()))
}

fn encode_update(piece: &ListUpdate) -> v1::ListUpdate {
    let (mut removed, mut stored) = (piece.removed.clone(), Vec::new());
    for instance in &piece.instances {
        match exported(instance.endpoint()) {
            Some(row) => stored.push(encode_stored(&row).into()),
            // It may have become a proxy only now. A new list doesn't need to name it.
            None => removed.extend((!piece.reset).then(|| instance.endpoint().instance.key())),
        }
    }
    v1::ListUpdate {
        service: piece.service.to_string(),
        reset: piece.reset,
        removed: removed
            .iter()
            .map(|key| v1::InstanceRef { node: key.node.to_string(), id: key.id.to_string() })
            .collect(),
        stored,
        complete: piece.head.is_some(),
        index: piece.head.map_or(0, |head| head.index.0),
        ..Default::default()
    }
}

fn encode_beat(Beat { cluster, index, lag, since_sync, .. }: &Beat) -> v1::FeedBeat {
    v1::FeedBeat {
        cluster_id: cluster.id.to_string(),
        index: index.0,
        has_leader: lag.is_some(),
        // Rounded up. Release 0.6.0 sends 0, which so stands for an unknown lag.
        lag_ms: lag.map_or(0, |lag| (lag.as_millis() + 1).try_into().unwrap_or(u32::MAX)),
        interval_ms: cluster.beat_interval.as_millis().try_into().unwrap_or(u32::MAX),
        since_sync_ms: since_sync.as_millis().try_into().unwrap_or(u64::MAX),
        is_ready: cluster.is_ready,
        members_index: cluster.members_index.0,
        ..Default::default()
    }
}
