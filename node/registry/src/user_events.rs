//! Sending user events.

use spine_core::{
    Applied, Command, Index, Rejection,
    access::{Access, Need, Resource},
    regex_bounds,
    stored::UserEvent,
};

use crate::{
    Context, Error, Registry,
    access::{Demand, precheck},
    compiling,
};

/// Checks an event's regular expressions, and sends it. Returns its index.
pub async fn fire(registry: &dyn Registry, cx: &Context, event: UserEvent) -> Result<Index, Error> {
    let need = Need::named(Access::Write, Resource::Event, &event.name);
    precheck(registry, cx, &Demand::Right(need)).await?;
    let client = crate::fair::Client::of(registry, cx);
    let filters =
        [("node", &event.node_filter), ("service", &event.service_filter), ("tag", &event.tag_filter)];
    for (name, text) in filters.into_iter().filter(|(_, text)| !text.is_empty()) {
        let text = text.clone();
        let compiled = compiling::run(&client, move || regex_bounds::compile(&text).map(drop)).await?;
        compiled.map_err(|error| Rejection::Invalid(format!("invalid {name} filter: {error}").into()))?;
    }
    if event.service_filter.is_empty() && !event.tag_filter.is_empty() {
        return Err(Rejection::Invalid("cannot provide tag filter without service filter".into()).into());
    }
    let Applied { index, result } = registry.propose(cx, Command::EventFire(Box::new(event))).await?;
    result?;
    Ok(index)
}
