//! `/v1/txn`: atomic transactions with conditions.
//!
//! Transactions that only concern keys become a [`Txn`] of the core. Those that concern the catalog or
//! sessions become a [`CatalogTxn`]. A read-only transaction is executed as a
//! read, with the consistency of the request.

mod catalog;
mod keys;

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use spine_core::{
    CatalogDone, CatalogOp, CatalogOpUnmet, CatalogTxn, CatalogUnmet, Check, Command, Instance, Key, KvRow,
    Node, OpUnmet, Outcome, ReadCatalogTxn, ReadTxn, Rejection, Txn, TxnOp, Unmet, limits,
};
use spine_model::{
    Ignored, Reader,
    syntax::{self, Object},
};
use spine_registry::{registry::Consistency, transaction};

use self::{
    catalog::{CheckOpBody, NodeBody, RequestedRow, ServiceOpBody, TxnSession},
    keys::{KvBody, RequestedKey},
};
use super::{
    call::{Call, HandlerResult},
    error::Failure,
    wire::{CheckWire, KvWire, NodeWire, ServiceWire},
};

/// Element of the body: an object with one field, which names the kind of the operation.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct OpBody {
    #[serde(rename = "KV")]
    kv: Option<KvBody>,
    node: Option<NodeBody>,
    service: Option<ServiceOpBody>,
    check: Option<CheckOpBody>,
    session: Option<TxnSession>,
}

/// Operation as the client requested it.
#[derive(Debug)]
enum RequestedOp {
    Key(RequestedKey),
    Row(RequestedRow),
}

/// Response body.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Answer<'a> {
    results: Option<Vec<ResultWire<'a>>>,
    errors: Option<Vec<ErrorWire>>,
}

#[derive(Debug, Serialize)]
enum ResultWire<'a> {
    #[serde(rename = "KV")]
    Key(KvWire),
    Node(NodeWire<'a>),
    Service(Box<ServiceWire<'a>>),
    Check(Box<CheckWire<'a>>),
}

/// Row in the result of an operation.
enum ResultRow {
    Key(Key, Arc<KvRow>),
    Node(Arc<Node>),
    Instance(Arc<Instance>),
    Check(Arc<Check>, Option<Arc<Instance>>),
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorWire {
    op_index: usize,
    what: String,
}

/// Executes a transaction.
pub(crate) async fn apply(call: Call) -> HandlerResult {
    let mut ignored = Ignored::default();
    let (asked, ops) = match compile(&call.body, &mut ignored)? {
        Ok(compiled) => compiled,
        Err(errors) => return Ok(rolled_back(&call, errors)),
    };
    let on_keys = ops.iter().map(|op| match op {
        CatalogOp::Keys(op) => Some(op.clone()),
        _ => None,
    });
    let reply = match on_keys.collect() {
        Some(then) => apply_to_keys(&call, &asked, then).await?,
        None => apply_to_catalog(&call, &asked, ops).await?,
    };
    Ok(reply.with_ignored(&ignored))
}

async fn apply_to_keys(call: &Call, asked: &[RequestedOp], then: Vec<TxnOp>) -> HandlerResult {
    let txn = Txn { then, ..Txn::default() };
    if txn.is_read_only() {
        let found = call.query(&ReadTxn(txn)).await?;
        let reply = answer(call, asked, found.value.map_err(Failure::from))?;
        return Ok(reply.with_all(found.headers));
    }
    let outcome = call.propose(Command::Txn(txn)).await;
    answer(call, asked, outcome)
}

async fn apply_to_catalog(call: &Call, asked: &[RequestedOp], ops: Vec<CatalogOp>) -> HandlerResult {
    let txn = CatalogTxn { ops };
    if txn.is_read_only() {
        let found = call.query(&ReadCatalogTxn(txn)).await?;
        let reply = answer(call, asked, found.value.map_err(Failure::from))?;
        return Ok(reply.with_all(found.headers));
    }
    let written = transaction::write(call.registry(), &call.context(Consistency::Linearizable), txn).await;
    answer(call, asked, written.map(|(_, outcome)| outcome).map_err(Failure::from))
}

fn answer(call: &Call, asked: &[RequestedOp], outcome: Result<Outcome, Failure>) -> HandlerResult {
    match outcome {
        Ok(Outcome::Txn { done, .. }) => {
            let done = done.into_iter().map(CatalogDone::Keys);
            Ok(carried_out(call, asked, done))
        }
        Ok(Outcome::CatalogTxn { done, .. }) => Ok(carried_out(call, asked, done.into_iter())),
        Ok(Outcome::TxnUnmet { unmet, .. }) => {
            let error = |OpUnmet { op, why }: OpUnmet| asked_unmet(asked, op, CatalogUnmet::Keys(why));
            Ok(rolled_back(call, unmet.into_iter().map(error).collect()))
        }
        Ok(Outcome::CatalogTxnUnmet { unmet }) => {
            let error = |CatalogOpUnmet { op, why }: CatalogOpUnmet| asked_unmet(asked, op, why);
            Ok(rolled_back(call, unmet.into_iter().map(error).collect()))
        }
        // The rejection doesn't identify the operation, so the error is reported for each one that names the
        // session.
        Err(Failure::Refused(Rejection::UnknownLease(id))) => {
            let error = |(op_index, asked): (usize, &RequestedOp)| match asked {
                RequestedOp::Key(asked) if asked.names(id) => {
                    Some(ErrorWire { op_index, what: asked.invalid_session() })
                }
                RequestedOp::Key(_) | RequestedOp::Row(_) => None,
            };
            let errors = asked.iter().enumerate().filter_map(error);
            Ok(rolled_back(call, errors.collect()))
        }
        Ok(other) => Err(Failure::Session(format!("unexpected outcome {other:?}"))),
        Err(failure) => Err(failure),
    }
}

fn carried_out(
    call: &Call,
    asked: &[RequestedOp],
    done: impl Iterator<Item = CatalogDone>,
) -> super::reply::Reply {
    let found = asked.iter().zip(done);
    let found: Vec<_> = found.flat_map(|(asked, done)| found_by(asked, done)).collect();
    call.json(&Answer { results: Some(found.iter().map(|found| found.wire(call)).collect()), errors: None })
}

impl ResultRow {
    fn wire<'a>(&'a self, call: &'a Call) -> ResultWire<'a> {
        match self {
            Self::Key(key, row) => ResultWire::Key(KvWire::of(key, row, call.encoding)),
            Self::Node(node) => ResultWire::Node(NodeWire::of(node, call.datacenter())),
            Self::Instance(instance) => ResultWire::Service(ServiceWire::of(instance).into()),
            Self::Check(check, instance) => {
                ResultWire::Check(CheckWire::of(check, instance.as_deref()).in_transaction().into())
            }
        }
    }
}

/// Rows in the result of an operation.
fn found_by(asked: &RequestedOp, done: CatalogDone) -> Vec<ResultRow> {
    match (asked, done) {
        (RequestedOp::Key(asked), CatalogDone::Keys(done)) => {
            let rows = keys::results(asked, done).into_iter();
            rows.map(|(key, row)| ResultRow::Key(key, row)).collect()
        }
        (_, CatalogDone::Node(node)) => vec![ResultRow::Node(node)],
        (_, CatalogDone::Instance(instance)) => vec![ResultRow::Instance(instance)],
        (_, CatalogDone::Check(check, instance)) => vec![ResultRow::Check(check, instance)],
        (_, CatalogDone::Keys(_) | CatalogDone::Removed { .. } | CatalogDone::LeaseEnded { .. }) => {
            Vec::new()
        }
    }
}

fn rolled_back(call: &Call, errors: Vec<ErrorWire>) -> super::reply::Reply {
    let answer = Answer { results: None, errors: Some(errors) };
    call.json_with(StatusCode::CONFLICT, &answer)
}

type Compiled = Result<(Vec<RequestedOp>, Vec<CatalogOp>), Vec<ErrorWire>>;

/// Converts the elements of a body to operations, or returns the errors of the invalid ones.
fn compile(body: &Bytes, ignored: &mut Ignored) -> Result<Compiled, Failure> {
    let parse = |error: String| Failure::BadRequest(format!("Failed to parse body: {error}"));
    let elements: Vec<Object> = syntax::from_json(body).map_err(|error| parse(error.to_string()))?;
    if elements.len() > limits::TXN_OPS_MAX {
        return Err(Failure::TooManyOps(elements.len()));
    }
    let mut asked = Vec::new();
    let mut ops = Vec::new();
    let mut errors = Vec::new();
    for (op_index, element) in elements.into_iter().enumerate() {
        let read = Reader::REQUEST.read::<OpBody>(&syntax::Node::Object(element));
        let (element, mut nested) = read.map_err(|error| parse(format!("[{op_index}]: {error}")))?;
        let compiled = element.compile(&mut nested);
        ignored.add_below(|| format!("[{op_index}]"), nested);
        match compiled {
            Ok((one, op)) => {
                asked.push(one);
                ops.push(op);
            }
            Err(InvalidOp::Body(error)) => return Err(parse(error)),
            Err(InvalidOp::Operation(failure @ Failure::Unsupported(_))) => return Err(failure),
            Err(InvalidOp::Operation(failure)) => {
                errors.push(ErrorWire { op_index, what: failure.to_string() });
            }
        }
    }
    Ok(if errors.is_empty() { Ok((asked, ops)) } else { Err(errors) })
}

/// Error in an element of the body.
enum InvalidOp {
    /// The body as a whole is invalid.
    Body(String),
    /// The operation is invalid.
    Operation(Failure),
}

impl OpBody {
    fn compile(self, ignored: &mut Ignored) -> Result<(RequestedOp, CatalogOp), InvalidOp> {
        let row = match self {
            Self { kv: Some(kv), .. } => {
                let compiled = kv.compile().map_err(InvalidOp::Body)?;
                let (asked, op) = compiled.map_err(|what| InvalidOp::Operation(Failure::BadRequest(what)))?;
                return Ok((RequestedOp::Key(asked), CatalogOp::Keys(op)));
            }
            Self { node: Some(node), .. } => node.compile(),
            Self { service: Some(service), .. } => service.compile(ignored),
            Self { check: Some(check), .. } => check.compile(ignored),
            Self { session: Some(session), .. } => session.compile(),
            Self { .. } => Err(Failure::bad_request("unknown operation type")),
        };
        let (asked, op) = row.map_err(InvalidOp::Operation)?;
        Ok((RequestedOp::Row(asked), op))
    }
}

/// Consul's error for an operation whose condition failed.
fn asked_unmet(asked: &[RequestedOp], op: u32, why: CatalogUnmet) -> ErrorWire {
    let op_index = op as usize;
    let what = match (&asked[op_index], why) {
        (RequestedOp::Key(asked), CatalogUnmet::Refused(rejection)) => match *rejection {
            Rejection::UnknownLease(id) if asked.names(id) => asked.invalid_session(),
            rejection => Failure::from(rejection).to_string(),
        },
        (RequestedOp::Key(asked), CatalogUnmet::Keys(why)) => asked.unmet(&why),
        // An operation on keys concerns no row of the catalog.
        (RequestedOp::Key(asked), CatalogUnmet::Absent | CatalogUnmet::Changed(_)) => {
            asked.unmet(&Unmet::Absent)
        }
        (RequestedOp::Row(asked), why) => asked.unmet(why),
    };
    ErrorWire { op_index, what }
}
