//! Parts of the service mesh that all APIs share: certificates, the settings in config entries, and the
//! registration of sidecars.

pub mod ca;

use spine_core::{
    Command, ConfigEntry, ConfigKind, OneConfigEntry, PartialRegistration, PlanSidecar, Registration,
    Rejection, UnstatedFields,
};
use spine_model::config_entry::{self, gateway::Gateway};
pub use spine_model::config_entry::{permissions, settings};

use crate::{
    read::Read,
    registry::{Context, Error, Registry},
};

/// Decoder of config entries in JSON.
pub type ConfigDecoder = fn(&[u8]) -> Result<ConfigEntry, Error>;

impl From<config_entry::Error> for Error {
    fn from(error: config_entry::Error) -> Self {
        use config_entry::Error::{Invalid, Malformed, Unsupported};
        match error {
            Malformed(problem) | Invalid(problem) => Rejection::Invalid(problem.into()).into(),
            Unsupported(feature) => Self::Unsupported(feature.into()),
        }
    }
}

/// Refuses an entry that would close a port or a route which the stored one serves.
pub async fn check_replacement(
    registry: &dyn Registry,
    cx: &Context,
    entry: &ConfigEntry,
) -> Result<(), Error> {
    let new = Some(entry).filter(|entry| entry.kind == ConfigKind::IngressGateway).and_then(Gateway::of);
    let Some(new) = new.filter(|new| !new.problems().is_empty()) else { return Ok(()) };
    // Whoever may write the entry may lack the right to read it.
    let internal = Context {
        consistency: cx.consistency,
        deadline: cx.deadline,
        ..Context::new(spine_core::Dialect::Internal)
    };
    let stored = registry.read(&internal, &OneConfigEntry(entry.key()), None).await?.value;
    let checked =
        stored.and_then(|row| Gateway::of(&row.content)).map_or(Ok(()), |stored| new.check_replaces(&stored));
    Ok(checked.map_err(|problem| Rejection::Invalid(problem.into()))?)
}

/// Registers the sidecar of an instance, and returns its complete registration.
pub async fn register_sidecar(
    registry: &dyn Registry,
    cx: &Context,
    plan: &PlanSidecar,
) -> Result<Registration, Error> {
    register_sidecar_keeping(registry, cx, plan, None).await
}

/// The same for a sidecar whose `unstated` fields keep their stored values.
pub async fn register_sidecar_keeping(
    registry: &dyn Registry,
    cx: &Context,
    plan: &PlanSidecar,
    unstated: Option<&UnstatedFields>,
) -> Result<Registration, Error> {
    let mut registration = registry.read(cx, plan, None).await?.value?;
    loop {
        let command = match unstated {
            Some(unstated) => Command::PartialRegistration(
                PartialRegistration::new(registration.clone(), unstated.clone()).into(),
            ),
            None => registration.clone().into_command(registry.rules()),
        };
        let rejection = match registry.propose(cx, command).await?.result {
            Ok(_) => return Ok(registration),
            Err(rejection @ Rejection::Invalid(_)) => rejection,
            Err(rejection) => return Err(rejection.into()),
        };
        // Another sidecar may have taken the port. Then the plan is another one now.
        let again = registry.read(cx, plan, None).await?.value?;
        if again == registration {
            return Err(rejection.into());
        }
        registration = again;
    }
}
