//! Catalog transactions: operations on nodes, instances, checks, keys and leases, executed atomically.

use serde::{Deserialize, Serialize};

use super::{
    CheckDefinition, CheckDetails, ExistingChecks, Guard, NodeDefinition, NodeDetails, Register,
    Registration, Service, ServiceDetails, TxnOp,
};
use crate::{
    feature::Feature,
    id::{CheckKey, InstanceKey, LeaseId, NodeName},
};

/// Operations that are executed in order and atomically. Each operation sees the effects of those before it.
/// An unmet condition or a rejected operation undoes the whole transaction. The remaining operations are
/// still tried, so that the outcome lists all failures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CatalogTxn {
    /// Operations, in order.
    pub ops: Vec<CatalogOp>,
}

/// Operation of a catalog transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CatalogOp {
    /// Operation on keys.
    Keys(TxnOp),
    /// Read a row. Fails if the row doesn't exist.
    Read(CatalogKey),
    /// Register a row, if the guard holds.
    Set(CatalogRow, Guard),
    /// Remove a row with its dependent rows, if the guard holds. Without a guard the operation succeeds even
    /// if the row doesn't exist.
    Remove(CatalogKey, Guard),
    /// Revoke a lease. Succeeds even if the lease doesn't exist.
    EndLease(LeaseId),
}

/// Identity of a row of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogKey {
    /// Node.
    Node(NodeName),
    /// Instance.
    Instance(InstanceKey),
    /// Check.
    Check(CheckKey),
}

/// Row of the catalog, as registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogRow {
    /// Node.
    Node(NodeName, NodeDefinition),
    /// Instance. Its node must exist.
    Instance(NodeName, Box<Service>),
    /// Check of a node or of an instance on it, which must exist.
    Check(NodeName, Box<CheckDefinition>),
    /// Node with details.
    DetailedNode(NodeName, NodeDefinition, NodeDetails),
    /// Instance with details. Its node must exist.
    DetailedInstance(NodeName, Box<Service>, ServiceDetails),
    /// Check with details, of a node or of an instance on it, which must exist.
    DetailedCheck(NodeName, Box<CheckDefinition>, Box<CheckDetails>),
}

impl CatalogTxn {
    /// True if no operation of the transaction can change the state.
    pub fn is_read_only(&self) -> bool {
        self.ops.iter().all(|op| match op {
            CatalogOp::Keys(op) => matches!(op, TxnOp::Read(_) | TxnOp::Check(_)),
            CatalogOp::Read(_) => true,
            CatalogOp::Set(..) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => false,
        })
    }

    /// Feature that a row of the transaction needs.
    pub(super) fn feature(&self) -> Option<Feature> {
        let is_remote = |op: &CatalogOp| matches!(op, CatalogOp::Set(CatalogRow::DetailedCheck(.., it), _) if it.is_remote);
        self.ops.iter().any(is_remote).then_some(Feature::RemoteChecksAvoidLoopback)
    }

    /// True if the transaction makes the state grow.
    pub(super) fn grows(&self) -> bool {
        self.ops.iter().any(|op| match op {
            CatalogOp::Keys(op) => op.grows(),
            CatalogOp::Set(..) => true,
            CatalogOp::Read(_) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => false,
        })
    }
}

impl CatalogRow {
    /// Identity of the row.
    pub fn key(&self) -> CatalogKey {
        match self {
            Self::Node(node, _) | Self::DetailedNode(node, ..) => CatalogKey::Node(node.clone()),
            Self::Instance(node, service) | Self::DetailedInstance(node, service, _) => {
                CatalogKey::Instance(InstanceKey { node: node.clone(), id: service.id.clone() })
            }
            Self::Check(node, check) | Self::DetailedCheck(node, check, _) => {
                CatalogKey::Check(CheckKey { node: node.clone(), id: check.id.clone() })
            }
        }
    }

    /// Registration that stores this row. It is a catalog registration, because no agent is behind it.
    pub fn detailed_registration(&self) -> Registration {
        let mut registration = Registration::from(self.registration());
        match self {
            Self::DetailedNode(.., details) => registration.node = details.clone(),
            Self::DetailedInstance(.., details) => registration.service = details.clone(),
            Self::DetailedCheck(_, check, details) => {
                let details = CheckDetails::clone(details);
                registration.checks.insert(check.id.clone(), details);
            }
            Self::Node(..) | Self::Instance(..) | Self::Check(..) => {}
        }
        registration
    }

    /// Registration that stores this row, without its details.
    pub fn registration(&self) -> Register {
        let of = |node: &NodeName| Register {
            node: node.clone(),
            node_update: None,
            service: None,
            checks: Vec::new(),
            existing: ExistingChecks::Overwrite,
            heartbeat: None,
        };
        match self {
            Self::Node(node, definition) | Self::DetailedNode(node, definition, _) => {
                Register { node_update: Some(definition.clone()), ..of(node) }
            }
            Self::Instance(node, service) | Self::DetailedInstance(node, service, _) => {
                Register { service: Some(Service::clone(service)), ..of(node) }
            }
            Self::Check(node, check) | Self::DetailedCheck(node, check, _) => {
                Register { checks: vec![CheckDefinition::clone(check)], ..of(node) }
            }
        }
    }
}
