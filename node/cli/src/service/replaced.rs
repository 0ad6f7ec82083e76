//! Warnings about the instance that a registration has replaced. The same ID always replaces, as a restarted container
//! needs.

use spine_client::proto as v1;
use spine_core::CheckId;

/// Instance with an ID on a node.
pub(super) fn find<'a>(instances: &'a [v1::Endpoint], node: &str, id: &str) -> Option<&'a v1::Endpoint> {
    let is_it =
        |it: &v1::Instance| it.node == node && it.service.as_ref().is_some_and(|service| service.id == id);
    instances.iter().find(|endpoint| endpoint.instance.as_ref().is_some_and(is_it))
}

/// Names what the earlier instance had, and the new one lacks.
pub(super) fn losses(old: &v1::Endpoint, new: &v1::RegisterRequest) -> Vec<String> {
    let services = old.instance.as_ref().and_then(|it| it.service.as_ref()).zip(new.service.as_ref());
    let Some((before, after)) = services else { return Vec::new() };
    let mut lines = Vec::new();
    if before.address != after.address && !before.address.is_empty() {
        lines.push(format!(
            "it replaces the instance at {}:{}, which had the same ID; if both run, give each its own --id",
            before.address, before.port
        ));
    }
    let checks = old.checks.iter().filter_map(|check| check.definition.as_ref());
    let checks =
        checks.filter(|it| it.instance == before.id && !it.id.starts_with(CheckId::MAINTENANCE_PREFIX));
    let lost = [
        (new.checks.is_empty() && checks.count() > 0, "its health check, so it counts as passing"),
        (before.meta.contains_key("version") && !after.meta.contains_key("version"), "its version"),
        (!before.tags.is_empty() && after.tags.is_empty(), "its tags"),
    ];
    let lost: Vec<_> = lost.into_iter().filter(|(is_lost, _)| *is_lost).map(|(_, what)| what).collect();
    if !lost.is_empty() {
        lines.push(format!(
            "{} has lost {}; `spine service update` changes a part and keeps the rest",
            before.id,
            lost.join(" and ")
        ));
    }
    lines
}
