//! Warning for an item that `spine apply` has created, because its next run undoes a change.

use spine_core::{
    Dialect, GetKey, KeyNames,
    access::{Access, Need, Resource},
};
use spine_model::applied;
use spine_registry::{Context, Read};

use crate::visit::Visit;

/// Warns if a set has a record of an item. Only a visitor who may change the item gets to ask, so the answer needs no
/// right to the record. The name of the set does.
pub(crate) fn warning(visit: &Visit, kind: &str, name: &str) -> Option<String> {
    let all = visit.site.registry.newest_view(&Context::new(Dialect::Internal));
    let folders_below =
        |prefix| all.ask(&KeyNames { prefix, separator: Some("/".into()) }).map_or_default(|it| it.value);
    // The name of a team's set may have two parts.
    let mut folders = folders_below(applied::PREFIX.into());
    folders.extend(folders.clone().into_iter().flat_map(folders_below));
    folders.iter().find_map(|folder| {
        let set = str::from_utf8(folder).ok()?.strip_prefix(applied::PREFIX)?.strip_suffix('/')?;
        let record = applied::key(set, kind, name);
        all.ask(&GetKey(record.clone().into())).ok()?.value?;
        let may_read = visit.view.would_allow(&Need::named(Access::Read, Resource::Key, &record));
        let option = if may_read { format!(" --set {set}") } else { String::new() };
        Some(format!(
            "\"spine apply{option}\" manages this. Change its file too, or the next run undoes your change."
        ))
    })
}
