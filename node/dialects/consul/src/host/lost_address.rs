//! Critical checks for the instances at an address that their host has lost. Their own checks may call `localhost`,
//! and go on passing. The agent notices that checks are missing or needless, and its next registration corrects them.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use spine_core::{Check, CheckDefinition, CheckId, CheckKind, Instance, Status, Thresholds};

use crate::agent::host::KEPT;

/// Beginning of the id of such a check. The id of its instance follows.
const PREFIX: &str = "_address_lost:";

/// Changes that the checks of a host need.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AddressChecks {
    pub(crate) missing: Vec<CheckDefinition>,
    pub(crate) needless: Vec<CheckId>,
}

impl AddressChecks {
    /// Compares the rows of a host at `address` with the addresses that it has lost.
    pub fn of<'a>(
        instances: impl IntoIterator<Item = &'a Arc<Instance>>,
        checks: impl IntoIterator<Item = &'a Arc<Check>>,
        address: &str,
        lost: &[IpAddr],
    ) -> Self {
        let wanted = instances.into_iter().filter_map(|instance| {
            let own = &*instance.service.address;
            let at: IpAddr = if own.is_empty() { address } else { own }.parse().ok()?;
            lost.contains(&at.to_canonical()).then(|| check(instance, at))?
        });
        let mut missing: BTreeMap<_, _> = wanted.map(|check| (check.id.clone(), check)).collect();
        let present = checks.into_iter().map(|check| &check.definition.id).filter(|id| is_address_check(id));
        let needless = present.filter(|id| missing.remove(*id).is_none()).cloned().collect();
        Self { missing: missing.into_values().collect(), needless }
    }

    /// True if the checks are as they should be.
    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.needless.is_empty()
    }
}

/// True for the id of such a check.
pub fn is_address_check(id: &CheckId) -> bool {
    id.as_str().starts_with(PREFIX)
}

fn check(instance: &Instance, address: IpAddr) -> Option<CheckDefinition> {
    let id = &instance.service.id;
    Some(CheckDefinition {
        id: CheckId::parse(&format!("{PREFIX}{id}")).ok()?,
        name: "Address Lost".into(),
        notes: "".into(),
        service: Some(id.clone()),
        status: Some(Status::Critical),
        output: format!(
            "The host no longer has the address {address}; register the instance with its new one"
        )
        .into(),
        kind: CheckKind::External,
        // An instance with a check no longer ends with its heartbeats.
        deregister_after: Some(KEPT),
        thresholds: Thresholds::default(),
    })
}
