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

    /// Converts the transaction for a feature level. Levels before 3 don't support details, so the details
    /// are left out. A row with empty details becomes a row without details.
    #[must_use]
    pub fn for_rules(self, level: u32) -> Self {
        let known = |op| match op {
            CatalogOp::Set(row, guard) => CatalogOp::Set(row.for_level(level), guard),
            other => other,
        };
        Self { ops: self.ops.into_iter().map(known).collect() }
    }

    /// Newest feature that an operation of the transaction needs.
    pub(super) fn feature(&self) -> Feature {
        let is_in_mesh = |op: &CatalogOp| matches!(op, CatalogOp::Set(row, _) if row.is_in_mesh());
        let is_remote = |op: &CatalogOp| matches!(op, CatalogOp::Set(CatalogRow::DetailedCheck(.., it), _) if it.is_remote);
        if self.ops.iter().any(is_remote) {
            Feature::RemoteChecksAvoidLoopback
        } else if self.ops.iter().any(is_in_mesh) {
            Feature::Mesh
        } else if self.has_details() {
            Feature::RegistrationDetails
        } else {
            Feature::CatalogTxn
        }
    }

    /// True if the transaction makes the state grow.
    pub(super) fn grows(&self) -> bool {
        self.ops.iter().any(|op| match op {
            CatalogOp::Keys(op) => op.grows(),
            CatalogOp::Set(..) => true,
            CatalogOp::Read(_) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => false,
        })
    }

    /// True if a row has details.
    fn has_details(&self) -> bool {
        self.ops.iter().any(|op| match op {
            CatalogOp::Set(row, _) => match row {
                CatalogRow::DetailedNode(..)
                | CatalogRow::DetailedInstance(..)
                | CatalogRow::DetailedCheck(..) => true,
                CatalogRow::Node(..) | CatalogRow::Instance(..) | CatalogRow::Check(..) => false,
            },
            CatalogOp::Keys(_) | CatalogOp::Read(_) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => false,
        })
    }
}

impl CatalogRow {
    fn is_in_mesh(&self) -> bool {
        matches!(self, Self::DetailedInstance(.., details) if details.is_in_mesh())
    }

    fn for_level(self, level: u32) -> Self {
        let knows = level >= Feature::RegistrationDetails.level() || self.is_in_mesh();
        match self {
            Self::DetailedNode(node, definition, details) if !knows || details.is_empty() => {
                Self::Node(node, definition)
            }
            Self::DetailedInstance(node, service, details) if !knows || details.is_empty() => {
                Self::Instance(node, service)
            }
            Self::DetailedCheck(node, check, details) if !knows || details.is_empty() => {
                Self::Check(node, check)
            }
            known => known,
        }
    }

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
