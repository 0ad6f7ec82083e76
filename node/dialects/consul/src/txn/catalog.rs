//! Transaction operations on nodes, services, checks and sessions, with Consul's texts.

use serde::Deserialize;
use spine_core::{
    CatalogKey, CatalogOp, CatalogRow, CatalogUnmet, CheckId, CheckKey, Guard, Index, InstanceId,
    InstanceKey, NodeDefinition, NodeName, Rejection,
};
use spine_model::{
    Ignored, NoEffect, Unread,
    catalog::{CatalogCheckBody, ServiceBody, text_map},
    with_any_fields,
};

use crate::{error::Failure, session};

/// Operation on a node.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NodeBody {
    verb: String,
    node: NodeFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NodeFields {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    tagged_addresses: std::collections::BTreeMap<String, String>,
    meta: std::collections::BTreeMap<String, String>,
    modify_index: u64,
    _datacenter: Unread,
    _locality: NoEffect,
}

/// Operation on a service of a node.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ServiceOpBody {
    verb: String,
    node: String,
    service: ServiceBody,
}

/// Operation on a check.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CheckOpBody {
    verb: String,
    check: CatalogCheckBody,
}

/// Operation on a session.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TxnSession {
    verb: String,
    #[serde(deserialize_with = "with_any_fields")]
    session: SessionFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SessionFields {
    #[serde(rename = "ID")]
    id: String,
}

/// Row that an operation names, for Consul's error texts.
#[derive(Debug)]
pub(super) struct RequestedRow {
    /// Description of the row in Consul's texts, such as `node "n1"`.
    row: String,
    verb: CatalogVerb,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatalogVerb {
    Get,
    Set,
    Cas,
    Delete,
    DeleteCas,
}

const VERBS: [(&str, CatalogVerb); 5] = [
    ("get", CatalogVerb::Get),
    ("set", CatalogVerb::Set),
    ("cas", CatalogVerb::Cas),
    ("delete", CatalogVerb::Delete),
    ("delete-cas", CatalogVerb::DeleteCas),
];

/// Operation with its description, or Consul's error for an invalid one.
pub(super) type CompiledOp = Result<(RequestedRow, CatalogOp), Failure>;

impl NodeBody {
    pub(super) fn compile(self) -> CompiledOp {
        let Self { verb, node: fields } = self;
        if fields.node.is_empty() {
            return Err(Failure::bad_request("Must provide node name"));
        }
        let verb = parse_verb("Node", &verb)?;
        let node = NodeName::parse(&fields.node)?;
        let asked = RequestedRow { row: format!("node {:?}", fields.node), verb };
        let key = CatalogKey::Node(node.clone());
        let index = fields.modify_index;
        let op = verb.op(key, index, || {
            let definition = NodeDefinition {
                id: fields.id.into(),
                address: fields.address.into(),
                tagged_addresses: text_map(&fields.tagged_addresses),
                meta: text_map(&fields.meta),
            };
            Ok(CatalogRow::Node(node, definition))
        })?;
        Ok((asked, op))
    }
}

impl ServiceOpBody {
    pub(super) fn compile(self, ignored: &mut Ignored) -> CompiledOp {
        let Self { verb, node, service } = self;
        let id = if service.id.is_empty() { &service.service } else { &service.id };
        let verb = parse_verb("Service", &verb)?;
        let asked = RequestedRow { row: format!("service {id:?} on node {node:?}"), verb };
        let node = NodeName::parse(&node)?;
        let id = InstanceId::parse(id)?;
        let key = InstanceKey { node: node.clone(), id };
        let index = service.modify_index;
        let op = verb.op(CatalogKey::Instance(key), index, || {
            let (service, details) =
                ignored.below(|| "Service.Service".to_owned(), |it| service.for_catalog(it))?;
            Ok(CatalogRow::DetailedInstance(node, service.into(), details))
        })?;
        Ok((asked, op))
    }
}

impl CheckOpBody {
    pub(super) fn compile(self, ignored: &mut Ignored) -> CompiledOp {
        let Self { verb, check } = self;
        let id = if check.check_id.is_empty() { &check.name } else { &check.check_id };
        let verb = parse_verb("Check", &verb)?;
        let asked = RequestedRow { row: format!("check {id:?} on node {:?}", check.node), verb };
        let node = NodeName::parse(&check.node)?;
        let id = CheckId::parse(id)?;
        let key = CheckKey { node: node.clone(), id };
        let index = check.modify_index;
        let op = verb.op(CatalogKey::Check(key), index, || {
            let (check, details) =
                ignored.below(|| "Check.Check".to_owned(), |it| check.convert(&node, it))?;
            Ok(CatalogRow::DetailedCheck(node, check.into(), details.into()))
        })?;
        Ok((asked, op))
    }
}

impl TxnSession {
    pub(super) fn compile(self) -> CompiledOp {
        let Self { verb, session } = self;
        let id = &session.id;
        if verb != "delete" {
            return Err(unknown_verb("Session", &verb));
        }
        let lease = session::parse(id).ok_or_else(|| Failure::bad_request(session::invalid(id)))?;
        let asked = RequestedRow { row: format!("session {id:?}"), verb: CatalogVerb::Delete };
        Ok((asked, CatalogOp::EndLease(lease)))
    }
}

fn parse_verb(of: &str, word: &str) -> Result<CatalogVerb, Failure> {
    let verb = VERBS.iter().find(|(known, _)| *known == word);
    verb.map(|(_, verb)| *verb).ok_or_else(|| unknown_verb(of, word))
}

fn unknown_verb(of: &str, word: &str) -> Failure {
    Failure::bad_request(format!("unknown {of} verb {word:?}"))
}

impl CatalogVerb {
    fn op(
        self,
        key: CatalogKey,
        index: u64,
        row: impl FnOnce() -> Result<CatalogRow, Failure>,
    ) -> Result<CatalogOp, Failure> {
        Ok(match self {
            Self::Get => CatalogOp::Read(key),
            Self::Set => CatalogOp::Set(row()?, Guard::Always),
            Self::Cas if index == 0 => CatalogOp::Set(row()?, Guard::Absent),
            Self::Cas => CatalogOp::Set(row()?, Guard::ModifyIndex(Index(index))),
            Self::Delete => CatalogOp::Remove(key, Guard::Always),
            Self::DeleteCas => CatalogOp::Remove(key, Guard::ModifyIndex(Index(index))),
        })
    }
}

impl RequestedRow {
    /// Consul's text for an operation that failed. People read it, and programs search for it.
    pub(super) fn unmet(&self, why: CatalogUnmet) -> String {
        let row = &self.row;
        if let CatalogUnmet::Refused(rejection) = why {
            return refused(*rejection);
        }
        match self.verb {
            CatalogVerb::Get => format!("{row} doesn't exist"),
            CatalogVerb::Set | CatalogVerb::Cas => format!("failed to set {row}, index is stale"),
            CatalogVerb::Delete | CatalogVerb::DeleteCas => format!("failed to delete {row}, index is stale"),
        }
    }
}

fn refused(rejection: Rejection) -> String {
    match rejection {
        Rejection::UnknownNode(_) => "Missing node registration".to_owned(),
        Rejection::UnknownInstance(_) => "Missing service registration".to_owned(),
        other => Failure::from(other).to_string(),
    }
}
