//! Encoded forms of entries, requests and renewals.
//!
//! | format | feature level | authorization |
//! |---|---|---|
//! | 1 | 1 to 3 | API and address of the client. The other fields have always been empty, because the registry was open. They are skipped when an entry is read |
//! | 2 | from 4 on | the complete [`Authorization`], for each renewal as well |
//!
//! Commands have the same form in both, except for renewals. Servers also forward requests in format 1: the
//! leader authorizes them, so they carry no authorization.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeTuple};

use super::DecodeError;
use crate::{
    access::{Authorization, RequestAuthor},
    command::{Command, Dialect, Entry, Renewal, RenewalRequest, Request, RequestId},
    time::{Time, WallTime},
};

/// Author in format 1.
#[derive(Serialize, Deserialize)]
struct Author1 {
    principal: Arc<str>,
    credential: Arc<str>,
    dialect: Dialect,
    peer: Option<Arc<str>>,
}

/// Rights in format 1.
#[derive(Serialize, Deserialize)]
enum Rights1 {
    Open,
    Granted(Vec<Right1>),
}

/// Resource, name, whether the name is a prefix, and access.
type Right1 = (Arc<str>, Arc<str>, bool, Arc<str>);

impl From<&Authorization> for Author1 {
    fn from(Authorization { author, .. }: &Authorization) -> Self {
        Self {
            principal: "".into(),
            credential: "".into(),
            dialect: author.dialect,
            peer: author.peer.clone(),
        }
    }
}

impl From<Author1> for Authorization {
    fn from(author: Author1) -> Self {
        RequestAuthor::new(author.dialect, author.peer).into()
    }
}

/// Encodes a request in format 1.
impl Serialize for Request {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut request = serializer.serialize_tuple(5)?;
        request.serialize_element(&Author1::from(&self.authorization))?;
        request.serialize_element(&Rights1::Open)?;
        request.serialize_element(&0_u64)?;
        request.serialize_element(&self.id)?;
        request.serialize_element(&self.command)?;
        request.end()
    }
}

impl<'de> Deserialize<'de> for Request {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (author, _, _, id, command) =
            <(Author1, Rights1, u64, Option<RequestId>, Command)>::deserialize(deserializer)?;
        Ok(Self { authorization: author.into(), id, command })
    }
}

/// Encodes a renewal in format 1.
impl Serialize for RenewalRequest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let author = Author1::from(&self.authorization);
        (author, Rights1::Open, &self.renewal).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RenewalRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (author, _, renewal) = <(Author1, Rights1, Renewal)>::deserialize(deserializer)?;
        Ok(Self { authorization: author.into(), renewal })
    }
}

/// Entry in either format. `R` is the form of a request.
#[derive(Serialize, Deserialize)]
pub(super) struct EncodedEntry<R> {
    time: Time,
    wall: WallTime,
    requests: R,
}

/// Entry that was read in format 1.
pub(super) type Entry1 = EncodedEntry<Vec<Request>>;
/// Entry that was read in format 2.
pub(super) type Entry2 = EncodedEntry<Vec<Request2<Authorization, Command, Renewal>>>;

impl<'a> EncodedEntry<Vec<Request2<&'a Authorization, &'a Command, &'a Renewal>>> {
    /// Entry in format 2.
    pub(super) fn format_2(entry: &'a Entry) -> Self {
        Self {
            time: entry.time,
            wall: entry.wall,
            requests: entry.requests.iter().map(Request2::of).collect(),
        }
    }
}

impl From<Entry1> for Entry {
    fn from(entry: Entry1) -> Self {
        Self { time: entry.time, wall: entry.wall, requests: entry.requests }
    }
}

impl TryFrom<Entry2> for Entry {
    type Error = DecodeError;

    fn try_from(entry: Entry2) -> Result<Self, DecodeError> {
        let requests = entry.requests.into_iter().map(Request::try_from);
        Ok(Self { time: entry.time, wall: entry.wall, requests: requests.collect::<Result<_, _>>()? })
    }
}

/// Request in format 2. The parameters are the types of its parts, or references to them.
#[derive(Serialize, Deserialize)]
pub(super) struct Request2<A, C, R> {
    authorization: A,
    id: Option<RequestId>,
    content: Content2<A, C, R>,
}

/// Content of a request in format 2.
#[derive(Serialize, Deserialize)]
enum Content2<A, C, R> {
    /// Command other than [`Command::Renew`].
    Command(C),
    /// Renewals, each with its authorization.
    Renew(Vec<(A, R)>),
}

impl<'a> Request2<&'a Authorization, &'a Command, &'a Renewal> {
    fn of(request: &'a Request) -> Self {
        let content = match &request.command {
            Command::Renew(renewals) => {
                let renewals = renewals.iter();
                Content2::Renew(renewals.map(|one| (&one.authorization, &one.renewal)).collect())
            }
            command => Content2::Command(command),
        };
        Self { authorization: &request.authorization, id: request.id, content }
    }
}

impl TryFrom<Request2<Authorization, Command, Renewal>> for Request {
    type Error = DecodeError;

    fn try_from(request: Request2<Authorization, Command, Renewal>) -> Result<Self, DecodeError> {
        let command = match request.content {
            // Each entry has one encoded form.
            Content2::Command(Command::Renew(_)) => {
                return Err(DecodeError::Malformed("renewals without authorizations".into()));
            }
            Content2::Command(command) => command,
            Content2::Renew(renewals) => {
                let renewal = |(authorization, renewal)| RenewalRequest { authorization, renewal };
                Command::Renew(renewals.into_iter().map(renewal).collect())
            }
        };
        Ok(Self { authorization: request.authorization, id: request.id, command })
    }
}
