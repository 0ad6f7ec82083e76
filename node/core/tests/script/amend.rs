//! Partial registrations and updates of instances in scripts.

use std::{collections::BTreeSet, error::Error, sync::Arc};

use goldenscript::ArgumentConsumer;
use spine_core::{InstanceKey, InstanceUpdate, PartialRegistration, ServiceChange, UnstatedFields};

use super::parse::{instance, registration, scope};

type Parsed<T> = Result<T, Box<dyn Error>>;

/// `registration` syntax. The fields of the instance and its checks are unstated, unless `stated=yes`. So is
/// what `keeps=maintenance` or `keeps=node-address` names.
pub(super) fn partial(args: &mut ArgumentConsumer<'_>) -> Parsed<PartialRegistration> {
    let is_stated = args.take_key("stated") == Some("yes");
    let mut unstated = UnstatedFields::default();
    let kept = args.take_key("keeps");
    (unstated.maintenance, unstated.node_address) =
        (kept == Some("maintenance"), kept == Some("node-address"));
    let registration = registration(args)?;
    if !is_stated {
        let checks: BTreeSet<_> = registration.register.checks.iter().map(|check| check.id.clone()).collect();
        (unstated.mesh_native, unstated.tag_override) = (true, true);
        (unstated.check_kinds, unstated.check_secrets) = (checks.clone(), checks);
    }
    Ok(PartialRegistration::new(registration, unstated))
}

/// `NODE/ID [passing=N] [warning=N] [tags=A,B] [add-tags=A,B] [remove-tags=A,B] [scope=S] [force=yes]`
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Parsed<InstanceUpdate> {
    let list = |text: &str| text.split_terminator(',').map(Arc::from).collect::<Vec<_>>();
    let mut change = ServiceChange::default();
    change.passing_weight = args.take_key("passing").map(str::parse).transpose()?;
    change.warning_weight = args.take_key("warning").map(str::parse).transpose()?;
    change.tags = args.take_key("tags").map(list);
    change.add_tags = args.take_key("add-tags").map_or_default(list);
    change.remove_tags = args.take_key("remove-tags").map_or_default(list);
    let (scope, ignores_agent) = (scope(args)?, args.take_key("force") == Some("yes"));
    let InstanceKey { node, id } = instance(args)?;
    Ok(InstanceUpdate { node, id, scope, change, ignores_agent })
}
