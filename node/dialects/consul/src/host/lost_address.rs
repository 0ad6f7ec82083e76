//! Critical checks for the instances at an address that their host has lost. Their own checks may call `localhost`,
//! and go on passing. One that passes at the lost address shows that the program has that address now.
//! The agent notices that checks are missing or needless, and its next registration corrects them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use spine_core::{Check, CheckDefinition, CheckId, CheckKind, Instance, Status, Thresholds};

use crate::agent::host::KEPT;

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
        let checks: Vec<_> = checks.into_iter().collect();
        let passing = checks.iter().filter(|check| !lost.is_empty() && check.status != Status::Critical);
        let reached: BTreeSet<(_, IpAddr)> = passing
            .filter_map(|check| {
                Some((check.definition.service.as_ref()?, check.definition.probed_host()?.parse().ok()?))
            })
            .collect();
        let wanted = instances.into_iter().filter_map(|instance| {
            let own = &*instance.service.address;
            let at: IpAddr = if own.is_empty() { address } else { own }.parse().ok()?;
            (lost.contains(&at.to_canonical()) && !reached.contains(&(&instance.service.id, at)))
                .then(|| check(instance, at))?
        });
        let mut missing: BTreeMap<_, _> = wanted.map(|check| (check.id.clone(), check)).collect();
        let present = checks.into_iter().map(|check| &check.definition.id).filter(|id| id.is_lost_address());
        let needless = present.filter(|id| missing.remove(*id).is_none()).cloned().collect();
        Self { missing: missing.into_values().collect(), needless }
    }

    /// True if the checks are as they should be.
    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.needless.is_empty()
    }
}

fn check(instance: &Instance, address: IpAddr) -> Option<CheckDefinition> {
    let id = &instance.service.id;
    Some(CheckDefinition {
        id: CheckId::parse(&format!("{}{id}", CheckId::LOST_ADDRESS_PREFIX)).ok()?,
        name: "Address Lost".into(),
        notes: "".into(),
        service: Some(id.clone()),
        status: Some(Status::Critical),
        output: format!(
            "The host no longer has the address {address}; register the instance with its new one"
        )
        .into(),
        kind: CheckKind::External,
        deregister_after: Some(KEPT),
        thresholds: Thresholds::default(),
    })
}
