//! Transactions on lists through the native API and Consul's.
//!
//! To append to a list, the client reads it first. The transaction then stores the longer list if the list is
//! still the same. All other reads are steps of the transaction.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use spine_client::{
    Compare, Guard, KeyRange, Op,
    proto::{TxnResponse, txn_result},
};

use super::{
    Consul, Failure, Native,
    consul::{decode, send, success},
    native::text,
};
use crate::history::{ConflictCheck, Response, Step, Transaction, list_of, list_text};

/// Lists by key, each with the index of its last change; 0: the key is absent.
type KeyLists = BTreeMap<String, (u64, Vec<u64>)>;

impl Native {
    pub(super) async fn transact(&self, transaction: &Transaction) -> Result<Response, Failure> {
        let before = self.lists(transaction).await?;
        let mut txn = self.client().kv.txn();
        for step in &transaction.steps {
            match step {
                Step::Read { key } => txn = txn.then(Op::get(KeyRange::Key(key.clone().into()))),
                Step::Append { key, elements } => {
                    let (modify, list) = &before[key];
                    let longer = list_text(&[list.as_slice(), elements].concat());
                    let (key, present) = (key.clone(), *modify > 0);
                    let (condition, op) = match transaction.expecting {
                        ConflictCheck::Guard => {
                            let guard = if present { Guard::ModifyIndex(*modify) } else { Guard::Absent };
                            (None, Op::put_if(key, longer, guard))
                        }
                        _ if !present => (Some(Compare::absent(key.clone())), Op::put(key, longer)),
                        ConflictCheck::Index => {
                            (Some(Compare::modify_index(key.clone(), *modify)), Op::put(key, longer))
                        }
                        ConflictCheck::Value => {
                            (Some(Compare::value(key.clone(), list_text(list))), Op::put(key, longer))
                        }
                    };
                    txn = txn.then(op);
                    if let Some(condition) = condition {
                        txn = txn.when(condition);
                    }
                }
            }
        }
        let answer = txn.commit().await?;
        if !answer.held || !answer.unmet.is_empty() {
            return Err(Failure::Fail("a list was changed meanwhile".to_owned()));
        }
        transacted(transaction, &answer)
    }

    /// Reads the lists that a transaction is to append to.
    async fn lists(&self, transaction: &Transaction) -> Result<KeyLists, Failure> {
        let mut lists = KeyLists::new();
        for (key, _) in transaction.appends() {
            // An error of this read leaves everything unchanged.
            let row = self.client().kv.get(key.to_owned()).await;
            let row = row.map_err(|error| Failure::Fail(error.to_string()))?;
            let list = row.as_ref().map(|row| list_of(&text(&row.value)));
            let modify = row.map_or(0, |row| row.modify_index);
            lists.insert(key.to_owned(), (modify, list.unwrap_or_default()));
        }
        Ok(lists)
    }
}

/// Returns the lists of the read steps from the response to a transaction.
fn transacted(transaction: &Transaction, answer: &TxnResponse) -> Result<Response, Failure> {
    let odd = || Failure::Unknown("the response doesn't match the transaction".to_owned());
    if answer.results.len() != transaction.steps.len() {
        return Err(odd());
    }
    let mut lists = Vec::new();
    for (step, result) in transaction.steps.iter().zip(&answer.results) {
        match (step, &result.result) {
            (Step::Read { .. }, Some(txn_result::Result::Read(rows))) => {
                let row = rows.kvs.first();
                lists.push(row.map_or_default(|row| list_of(&text(&row.value))));
            }
            (Step::Append { .. }, Some(txn_result::Result::Put(_))) => {}
            _ => return Err(odd()),
        }
    }
    Ok(Response::Transacted { lists, index: Some(answer.index) })
}

/// Response of `/v1/txn`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnBody {
    results: Vec<TxnEntry>,
}

#[derive(Deserialize)]
struct TxnEntry {
    #[serde(rename = "KV")]
    kv: TxnRow,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnRow {
    value: Option<String>,
    modify_index: u64,
}

impl TxnRow {
    fn list(&self) -> Result<Vec<u64>, Failure> {
        let value = BASE64_STANDARD.decode(self.value.as_deref().unwrap_or_default());
        let value = value.map_err(|error| Failure::Unknown(error.to_string()))?;
        Ok(list_of(&text(&value)))
    }
}

impl Consul {
    /// Sends a transaction. Its appends always use `cas`, whatever `expecting` says, because Consul has no
    /// condition on values.
    pub(super) async fn transact(&self, transaction: &Transaction) -> Result<Response, Failure> {
        let appended: Vec<&str> = transaction.appends().map(|(key, _)| key).collect();
        let mut before = BTreeMap::new();
        if !appended.is_empty() {
            let reads = appended.iter().map(|key| get(key)).collect();
            let rows = self.txn(reads, appended.len()).await;
            // An error of this read leaves everything unchanged.
            let rows = rows.map_err(|failure| Failure::Fail(failure.into_text()))?;
            for (key, row) in appended.iter().zip(rows) {
                before.insert(*key, (row.modify_index, row.list()?));
            }
        }
        let ops = transaction.steps.iter().map(|step| match step {
            Step::Read { key } => get(key),
            Step::Append { key, elements } => {
                let (modify, list) = &before[key.as_str()];
                let longer = list_text(&[list.as_slice(), elements].concat());
                let value = BASE64_STANDARD.encode(longer);
                json!({"KV": {"Verb": "cas", "Key": key, "Value": value, "Index": modify}})
            }
        });
        let rows = self.txn(ops.collect(), transaction.steps.len()).await?;
        let reads = transaction.steps.iter().zip(&rows);
        let reads = reads.filter(|(step, _)| matches!(step, Step::Read { .. }));
        let lists: Result<_, _> = reads.map(|(_, row)| row.list()).collect();
        Ok(Response::Transacted { lists: lists?, index: None })
    }

    /// Sends operations that each return one row.
    async fn txn(&self, ops: Vec<Value>, rows: usize) -> Result<Vec<TxnRow>, Failure> {
        let request = self.request(Method::PUT, "/txn").body(Value::from(ops).to_string());
        let (status, index, body) = send(request).await?;
        let body = success((status, index, body))?;
        // The transaction was committed, even if its response can't be read.
        let answer: Result<TxnBody, Failure> = decode(status, &body);
        let Ok(TxnBody { results }) = answer else {
            return Err(Failure::Unknown(format!("an unexpected response to a transaction: {body}")));
        };
        if results.len() != rows {
            return Err(Failure::Unknown(format!("{} rows of {rows}", results.len())));
        }
        Ok(results.into_iter().map(|entry| entry.kv).collect())
    }
}

fn get(key: &str) -> Value {
    json!({"KV": {"Verb": "get-or-empty", "Key": key}})
}
