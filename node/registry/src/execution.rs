//! Steps of executing and explaining a prepared query. Both may compile the regular expression of a template.

use std::{net::SocketAddr, sync::Arc};

use spine_core::{
    Answer, Dialect, Query, Rejection, UncompiledTemplate,
    access::{Access, Need, Resource},
    limits::QUERY_NAME_BYTES_MAX,
};

use crate::{
    Context, Error, Read, Registry, View,
    access::{Demand, precheck},
    compiling,
};

/// Answers a query, on another thread if it has to compile something.
pub async fn ask<Q: Query + 'static>(view: View, query: Q) -> Result<Answer<Q::Value>, Error> {
    if view.is_large(&query) {
        compiling::run(&view.client(), move || view.ask(&query)).await?
    } else {
        view.ask(&query)
    }
}

/// Refuses to explain a template that the sender may not read. The query itself checks that right only after
/// it has compiled the template.
pub async fn precheck_explanation(registry: &dyn Registry, cx: &Context, name: &str) -> Result<(), Error> {
    let own = registry.newest_view(&Context::new(Dialect::Internal));
    let Some(template) = own.ask(&UncompiledTemplate(name.into()))?.value else {
        return Ok(());
    };
    drop(own);
    precheck(registry, cx, &Demand::Right(Need::named(Access::Read, Resource::Query, &template))).await
}

/// Refuses a name that is too long for a prepared query.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    if name.len() > QUERY_NAME_BYTES_MAX {
        let text = format!("the name of a prepared query may have at most {QUERY_NAME_BYTES_MAX} bytes");
        return Err(Rejection::Invalid(text.into()));
    }
    Ok(())
}

/// IP address of the sender, whose node is `_ip`. Empty if it has none.
pub fn client_ip(cx: &Context) -> Arc<str> {
    let address = cx.peer.as_deref().and_then(|peer| peer.parse::<SocketAddr>().ok());
    address.map_or_else(Arc::default, |address| address.ip().to_canonical().to_string().into())
}
