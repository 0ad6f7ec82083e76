//! The service `KV`: reads, writes, transactions and compaction.

use prost::Message;
use spine_core::{
    Command, Guard, Outcome, Put, Repeat, RowsOfTxn,
    etcd::{KeyOp, KeyOpResult, KeyPut, LeaseChoice, NestedTxn, TxnResult},
    kv::{RangeRead, Selection, SortOrder},
    limits::VALUE_BYTES_MAX,
};
use spine_etcd_proto::etcdserverpb::{self as pb, response_op::Response};
use spine_registry::{
    Error, View,
    fair::Client,
    memory::{HeldState, Reservation, Use},
    workers::Effort,
};
use tonic::Status;

use crate::{
    call::{Api, Call, unless_evicted},
    decode, encode,
    encoding::Encoding,
    messages::{Outbox, Responses},
    status::Result,
};

/// Size of the rows at which a piece of a range is full.
const PIECE_BYTES: usize = 512 << 10;
/// Approximate size of a row besides its key and value.
const ROW_BYTES: usize = 32;
/// Memory of a piece that is being made.
const LONG_RANGE_BYTES: u64 = 2 * PIECE_BYTES as u64;
/// Memory of a row in the result of a transaction and in its response, without its key and value.
const TXN_ROW_BYTES: u64 = 400;

/// Response to a range in pieces. Protobuf merges them if they follow each other.
#[derive(Clone)]
pub(crate) struct RangePieces {
    selection: Selection,
    /// Header, until the last piece has taken it.
    header: Option<pb::ResponseHeader>,
}

/// Pieces after the first, with the memory that they keep in use.
struct LongRange {
    pieces: RangePieces,
    client: Client,
    held: HeldState,
    _reserved: Reservation,
}

impl RangePieces {
    /// Selects the rows of a range in a view.
    pub(crate) async fn select(call: &Call, view: &View, read: RangeRead) -> Result<Self> {
        Ok(Self { selection: call.ask(view, read).await??, header: call.header_at(view.revision()) })
    }

    /// Reads a range. Returns its first piece, and the others if there are any.
    async fn read(
        call: Call,
        is_local: bool,
        read: RangeRead,
    ) -> Result<(pb::RangeResponse, Option<LongRange>)> {
        if !is_local {
            call.require_voter()?;
        }
        let call = call.serializable(is_local);
        let view = call.consistent_view().await?;
        let mut pieces = Self::select(&call, &view, read).await?;
        let first = pieces.next().expect("there is a piece with the header");
        let memory = call.api.memory();
        if pieces.header.is_none() {
            return Ok((first, None));
        }
        let bytes = pieces.selection.memory() as u64 + LONG_RANGE_BYTES;
        let client = call.client();
        let reserved = memory.try_reserve_for(&client, Use::Responses, bytes)?;
        Ok((first, Some(LongRange { pieces, client, held: view.hold(memory), _reserved: reserved })))
    }

    /// Reads and encodes the next piece on another thread. Returns it with the remaining ones.
    pub(crate) async fn next_in_turn<T: Send + 'static>(
        mut self,
        api: &Api,
        client: &Client,
        encode: impl FnOnce(pb::RangeResponse) -> T + Send + 'static,
    ) -> Option<(T, Self)> {
        self.header?;
        api.workers().make(client, Effort::Brief, move || Some((encode(self.next()?), self))).await
    }
}

impl Iterator for RangePieces {
    type Item = pb::RangeResponse;

    fn next(&mut self) -> Option<pb::RangeResponse> {
        self.header?;
        let mut piece = pb::RangeResponse::default();
        let mut bytes = 0;
        self.selection.take_rows(|key, row| {
            piece.kvs.push(encode::key_value(key, row));
            bytes += ROW_BYTES + key.len() + row.value.len();
            bytes < PIECE_BYTES
        });
        if self.selection.remaining() == 0 {
            piece.header = self.header.take();
            piece.more = self.selection.more;
            piece.count = self.selection.count.cast_signed();
        }
        Some(piece)
    }
}

/// Answers with one message. A long one is never in memory as a whole: its rows are read once for the length
/// and once to be sent.
pub(crate) async fn range(call: Call, request: pb::RangeRequest) -> Result<Responses> {
    let is_local = decode::is_local(&request, || call.newest().revision());
    let (api, cx, encoding) = (call.api.clone(), call.cx.clone(), call.encoding.clone());
    let (mut first, rest) = RangePieces::read(call, is_local, decode::range(request)?).await?;
    let Some(LongRange { pieces, client, held, _reserved: reserved }) = rest else {
        return api.respond(&cx, encoding, first).await;
    };
    // The header leads the message, as it does in a short one.
    first.header = pieces.header;
    let headless = |piece| pb::RangeResponse { header: None, ..piece };
    let opening = {
        let encoding = encoding.clone();
        api.workers().make(&client, Effort::Costly, move || -> Result<_> {
            let rest: usize = pieces.clone().map(|piece| headless(piece).encoded_len()).sum();
            let prefix = encoding.prefix(first.encoded_len() + rest)?;
            Ok(([prefix, encoding.range_piece(&first)?].concat(), pieces))
        })
    };
    let (opening, mut pieces) = unless_evicted(&held, opening).await?;
    Ok(Responses::written(api.memory().clone(), move |mut out| async move {
        let _reserved = reserved;
        let sending = async move {
            out.send_piece_in_time(opening).await?;
            loop {
                let encoding = encoding.clone();
                let encode = move |piece| encoding.range_piece(&headless(piece));
                let Some((bytes, rest)) = pieces.next_in_turn(&api, &client, encode).await else {
                    return Ok(());
                };
                pieces = rest;
                out.send_piece_in_time(bytes?).await?;
            }
        };
        unless_evicted(&held, sending).await
    }))
}

pub(crate) async fn range_stream(call: Call, request: pb::RangeRequest, mut out: Outbox) -> Result<()> {
    let is_local = decode::is_local(&request, || call.newest().revision());
    // For etcd, a sort target without a direction is no custom order.
    let has_direction = request.sort_order() != pb::range_request::SortOrder::None;
    let read = decode::range(request)?;
    if has_direction && read.order != SortOrder::default() {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders").into());
    }
    if read.has_filters() {
        return Err(Status::unimplemented("RangeStream does not support revision filters").into());
    }
    let api = call.api.clone();
    let (first, rest) = RangePieces::read(call, is_local, read).await?;
    let encode = |piece| Encoding::Protobuf.whole(&pb::RangeStreamResponse { range_response: Some(piece) });
    // Most ranges have one piece, which doesn't wait for the long ones.
    let first = encode(first)?.into();
    let Some(LongRange { mut pieces, client, held, _reserved }) = rest else {
        return out.send_piece_in_time(first).await;
    };
    let sending = async {
        out.send_piece_in_time(first).await?;
        while let Some((bytes, rest)) = pieces.next_in_turn(&api, &client, encode).await {
            pieces = rest;
            out.send_piece_in_time(bytes?.into()).await?;
        }
        Ok(())
    };
    unless_evicted(&held, sending).await
}

pub(crate) async fn put(call: Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let plain = match decode::put(request)? {
        KeyPut { key, value: Some(value), lease: LeaseChoice::Set(lease), returns_previous: false }
            if value.len() <= VALUE_BYTES_MAX =>
        {
            Put { key, value, flags: 0, lease, guard: Guard::Always, repeat: Repeat::Write }
        }
        put => match execute_one(&call, KeyOp::Put(put)).await? {
            Response::ResponsePut(response) => return Ok(response),
            other => unreachable!("a put has no result {other:?}"),
        },
    };
    match call.propose(Command::Put(plain)).await? {
        Outcome::Put { revision, .. } => {
            Ok(pb::PutResponse { header: call.header_at(revision), prev_kv: None })
        }
        other => Err(Error::unexpected(&other).into()),
    }
}

pub(crate) async fn delete(call: Call, request: pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse> {
    match execute_one(&call, KeyOp::Delete(decode::delete(request)?)).await? {
        Response::ResponseDeleteRange(response) => Ok(response),
        other => unreachable!("a deletion has no result {other:?}"),
    }
}

pub(crate) async fn txn(call: Call, request: pb::TxnRequest) -> Result<Responses> {
    let is_local = decode::has_only_local_reads(&request, || call.newest().revision());
    let call = call.serializable(is_local);
    let txn = decode::txn(request)?;
    let api = call.api.clone();
    if txn.is_read_only() {
        return read_txn(call, txn).await;
    }
    let result = execute(&call, txn).await?;
    if call.encoding.is_long(result_bytes(&result)) {
        return api
            .workers()
            .make(&call.client(), Effort::Costly, move || txn_response(&call, &result))
            .await;
    }
    txn_response(&call, &result)
}

/// Answers a transaction without writes. Its response is one message, so its rows and then its bytes are counted
/// before they are made.
async fn read_txn(call: Call, txn: NestedTxn) -> Result<Responses> {
    let api = call.api.clone();
    let view = call.consistent_view().await?;
    let memory = api.memory();
    if !view.is_large(&txn) {
        let result = view.ask(&txn)?.value?;
        drop(view);
        let bytes = result_bytes(&result);
        if !call.encoding.is_long(bytes) {
            return txn_response(&call, &result);
        }
        let _reserved = memory.reserve(&call.client(), Use::Responses, call.encoding.memory(bytes)).await?;
        return api
            .workers()
            .make(&call.client(), Effort::Costly, move || txn_response(&call, &result))
            .await;
    }
    let (held, client) = (view.hold(memory), call.client());
    let rows_bytes = TXN_ROW_BYTES * view.ask(&RowsOfTxn(&txn))?.value;
    let responding = async {
        let mut reserved = memory.reserve(&client, Use::Responses, rows_bytes).await?;
        // One turn for all steps, so that no rows wait between them.
        let respond = move || {
            let result = view.ask(&txn)?.value?;
            reserved.try_resize(rows_bytes + call.encoding.memory(result_bytes(&result)))?;
            txn_response(&call, &result)
        };
        api.workers().try_make(&client, Effort::Costly, respond).await?
    };
    unless_evicted(&held, responding).await
}

fn txn_response(call: &Call, result: &TxnResult) -> Result<Responses> {
    Responses::one(&call.encoding, &encode::txn(call.header_at(result.revision), result))
}

/// Approximate size of the response to a transaction.
fn result_bytes(result: &TxnResult) -> usize {
    let op_bytes = |op: &KeyOpResult| {
        let rows = match op {
            KeyOpResult::Read { rows, .. } | KeyOpResult::Deleted { previous: rows, .. } => rows.as_slice(),
            KeyOpResult::Put(previous) => previous.as_slice(),
            KeyOpResult::Txn(inner) => return result_bytes(inner),
        };
        rows.iter().map(|(key, row)| ROW_BYTES + key.len() + row.value.len()).sum()
    };
    result.results.iter().map(|(_, op)| ROW_BYTES + op_bytes(op)).sum()
}

pub(crate) async fn compact(call: Call, request: pb::CompactionRequest) -> Result<pb::CompactionResponse> {
    let revision = decode::revision(request.revision).unwrap_or_default();
    call.propose(Command::Compact(revision)).await?;
    if request.physical {
        call.poll_until(|api| api.store().is_swept).await?;
    }
    Ok(pb::CompactionResponse { header: call.header() })
}

pub(crate) async fn execute(call: &Call, txn: NestedTxn) -> Result<TxnResult> {
    if txn.is_read_only() {
        return Ok(call.read(txn).await?.0?);
    }
    match call.propose(Command::NestedTxn(txn)).await? {
        Outcome::NestedTxn(result) => Ok(result),
        other => Err(Error::unexpected(&other).into()),
    }
}

async fn execute_one(call: &Call, op: KeyOp) -> Result<Response> {
    let result = execute(call, op.into()).await?.results.pop();
    let (revision, result) = result.expect("a transaction without conditions executes its operation");
    Ok(encode::op(call.header_at(revision), &result))
}
