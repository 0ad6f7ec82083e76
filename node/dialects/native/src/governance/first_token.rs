//! The first management token.

use spine_core::{
    Dialect, GovernanceTables, Index,
    access::{Access, Need, Resource},
};
use spine_registry::{Context, Error, Read};

use crate::{Api, Host};

impl Api {
    /// Creates the token, and returns its secret: the chosen one, unless that is empty.
    pub(super) async fn first_token(&self, cx: Context, chosen: &str) -> Result<String, Error> {
        let view = self.registry.consistent_view(&cx).await?;
        let objects = self.objects(cx);
        objects.check_enabled().await?;
        let host = self.settings.host.as_deref();
        let reset = host.and_then(Host::bootstrap_reset).map(Index);
        if self.runs_without_first_token()? {
            view.require(Need::unnamed(Access::Write, Resource::Governance))?;
        }
        drop(view);
        let secret = objects.bootstrap(chosen, reset).await?;
        if let Some(host) = host.filter(|_| reset.is_some()) {
            host.bootstrap_was_reset();
        }
        Ok(secret)
    }

    /// True if the cluster has never had the token, but has other credentials. Its operator may rely on the
    /// HTTP port being closed, so this port must not hand it to a stranger.
    fn runs_without_first_token(&self) -> Result<bool, Error> {
        let tables =
            self.registry.newest_view(&Context::new(Dialect::Internal)).ask(&GovernanceTables)?.value;
        let has_credentials = tables.authorities().iter().next().is_some()
            || tables.tokens().iter().next().is_some()
            || tables.users().iter().next().is_some()
            || tables.auth_methods().iter().next().is_some();
        Ok(has_credentials && tables.bootstrapped().is_none())
    }
}
