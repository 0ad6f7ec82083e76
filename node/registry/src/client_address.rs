//! Address of the client of an HTTP request.

use std::{net::SocketAddr, sync::Arc};

use axum::extract::ConnectInfo;
use http::Extensions;

/// IP address and port of a client, or the name of a listener whose clients have none.
pub fn of(extensions: &Extensions) -> Option<Arc<str>> {
    if let Some(ConnectInfo(address)) = extensions.get::<ConnectInfo<SocketAddr>>() {
        return Some(address.to_string().into());
    }
    let ConnectInfo(name) = extensions.get::<ConnectInfo<&'static str>>()?;
    Some((*name).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_an_address_or_a_name() {
        let mut extensions = Extensions::new();
        assert_eq!(of(&extensions), None);
        extensions.insert(ConnectInfo("unix"));
        assert_eq!(of(&extensions).as_deref(), Some("unix"));
        extensions.insert(ConnectInfo(SocketAddr::from(([10, 0, 0, 1], 80))));
        assert_eq!(of(&extensions).as_deref(), Some("10.0.0.1:80"));
    }
}
