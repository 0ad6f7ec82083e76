//! Client secret of an auth method of the type `oidc`.
//!
//! It is stored as the secret `spine/auth-method/NAME`, so that backups, restores and rotations cover it. The method's
//! configuration has `<hidden>` in its place.
//!
//! Invariant: it is sent only to the provider for which it was given, and to no client.

use serde_json::Value;
use spine_core::Dialect;
use spine_model::objects::{AuthMethod, HIDDEN};

use crate::{
    registry::{Context, Error, Registry},
    secrets::{self, AUTH_METHOD_PREFIX, NewValue},
};

/// Secret that a definition brings, and that differs from the stored one.
pub(crate) struct NewSecret {
    method: String,
    value: String,
}

impl NewSecret {
    /// Takes the secret out of a definition. `None` if there is nothing to store.
    ///
    /// # Errors
    /// The definition refers to a stored secret that isn't there for its provider, or the server has no sealing key.
    pub(crate) async fn take(
        registry: &dyn Registry,
        method: &mut AuthMethod,
    ) -> Result<Option<Self>, Error> {
        let Some(Value::Object(config)) = method.config.as_mut().filter(|_| method.kind == "oidc") else {
            return Ok(None);
        };
        // A login is sealed while it is under way.
        registry.seal_keys().newest()?;
        let provider = config.iter().find(|(name, _)| name.eq_ignore_ascii_case("OIDCDiscoveryURL"));
        let provider = provider.and_then(|(_, url)| url.as_str()).unwrap_or_default().to_owned();
        let mut given = String::new();
        for (_, value) in config.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("OIDCClientSecret"))
        {
            if let Some(text) = value.as_str().filter(|text| !text.is_empty()) {
                given = text.to_owned();
                *value = HIDDEN.into();
            }
        }
        if given.is_empty() {
            return Ok(None);
        }
        match read(registry, &method.name, &provider).await? {
            Some(stored) if given == HIDDEN || given == stored => Ok(None),
            None if given == HIDDEN => Err(Error::Unsafe(
                "no client secret is stored for this provider; give OIDCClientSecret again".into(),
            )),
            Some(_) | None => {
                Ok(Some(Self { method: method.name.clone(), value: format!("{provider}\n{given}") }))
            }
        }
    }

    /// True if a definition has the text of a secret.
    pub(crate) fn is_given(method: &AuthMethod) -> bool {
        let fields = method.config.iter().filter_map(Value::as_object).flatten();
        let mut secrets = fields.filter(|(name, _)| name.eq_ignore_ascii_case("OIDCClientSecret"));
        secrets.any(|(_, value)| value.as_str().is_some_and(|text| !text.is_empty() && text != HIDDEN))
    }

    /// Stores the secret, after its method.
    pub(crate) async fn store(self, registry: &dyn Registry) -> Result<(), Error> {
        let value = NewValue::Given(self.value.as_bytes());
        let written =
            secrets::write(registry, &Context::new(Dialect::Internal), &name(&self.method), value, None)
                .await;
        written.map(drop).map_err(|error| error.after_write("the auth method is written without its secret"))
    }
}

/// Secret of an auth method, if it was given for this provider.
pub(super) async fn read(
    registry: &dyn Registry,
    method: &str,
    provider: &str,
) -> Result<Option<String>, Error> {
    let stored = secrets::read(registry, &Context::new(Dialect::Internal), &name(method), None).await?;
    let text = stored.and_then(|stored| String::from_utf8(stored.value).ok()).unwrap_or_default();
    Ok(text
        .split_once('\n')
        .filter(|(given_for, _)| *given_for == provider)
        .map(|(_, secret)| secret.to_owned()))
}

/// Removes the secret of an auth method that is gone, if it had one.
pub(crate) async fn remove(registry: &dyn Registry, method: &str) {
    let (cx, name) = (Context::new(Dialect::Internal), name(method));
    if secrets::read(registry, &cx, &name, None).await.is_ok_and(|found| found.is_some()) {
        // One that stays is of no use, and `spine secret list` shows it.
        let _ = secrets::delete(registry, &cx, &name, None).await;
    }
}

fn name(method: &str) -> String {
    format!("{AUTH_METHOD_PREFIX}{method}")
}
