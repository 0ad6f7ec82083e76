//! Content of one file.

use std::{collections::BTreeMap, path::Path};

use spine_consul::offer::{CheckOffer, InvalidOffer, ServiceOffer};
use spine_core::{CheckId, InstanceId, Ttl};
use spine_model::{Ignored, catalog::CheckBody};

use super::{ClientSettings, Defined, Script};
use crate::unquoted::response_without_values;

/// Everything that could be read of a file.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) services: Vec<Defined<ServiceOffer>>,
    pub(super) checks: Vec<Defined<CheckOffer>>,
    pub(super) scripts: BTreeMap<CheckId, Script>,
    pub(super) settings: ClientSettings,
    /// Names of the settings that have no effect.
    pub(super) ignored: Vec<String>,
    /// Errors, without the name of the file.
    pub(super) errors: Vec<String>,
    /// Warnings, without the name of the file.
    pub(super) warnings: Vec<String>,
}

impl Content {
    /// Gives a service a critical check, because one of its own or its port may be missing.
    pub(super) fn add_placeholder(&mut self, id: &InstanceId) {
        let Some(service) = self.services.iter().find(|service| service.offer.service.id == *id) else {
            return;
        };
        let notes = wrong_file_notes(&service.file);
        // An id may be too long for a suffix, or even for the prefix.
        let ids = [format!("service:{id}:definition"), id.to_string()];
        let mut offers = ids.iter().map(|check| placeholder(check, "Definition file", id.as_str(), &notes));
        if let Some(offer) = offers.find_map(Result::ok)
            && self.check(&offer.definition.id).is_none()
        {
            self.checks.push(Defined { offer, token: service.token.clone(), file: service.file.clone() });
        }
    }

    pub(super) fn service(&self, id: &InstanceId) -> Option<&Defined<ServiceOffer>> {
        self.services.iter().find(|service| service.offer.service.id == *id)
    }

    pub(super) fn check(&self, id: &CheckId) -> Option<&Defined<CheckOffer>> {
        self.checks.iter().find(|check| check.offer.definition.id == *id)
    }
}

pub(super) fn defined<T>(offer: T, token: Option<&str>, file: &Path) -> Defined<T> {
    let token = token.filter(|token| !token.is_empty()).and_then(|token| token.parse().ok());
    Defined { offer, token, file: file.to_owned() }
}

/// Check that is critical and stays so: nobody reports to it, and it removes no service.
pub(super) fn placeholder(id: &str, name: &str, service: &str, notes: &str) -> Result<CheckOffer, String> {
    let body = CheckBody {
        id: id.to_owned(),
        name: name.to_owned(),
        service_id: service.to_owned(),
        notes: notes.to_owned(),
        ttl: Ttl::seconds(1).into(),
        ..CheckBody::default()
    };
    CheckOffer::new(&body, &mut Ignored::default()).map_err(|error| reason(&error))
}

pub(super) fn is_placeholder(check: &spine_core::CheckDefinition) -> bool {
    *check.notes == *super::strict::SCRIPTS_DISABLED || check.notes.starts_with(UNREADABLE)
}

/// Beginning of the notes of a placeholder in a wrong file.
const UNREADABLE: &str = "A check can't be read from";

pub(super) fn wrong_file_notes(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().display();
    format!(
        "{UNREADABLE} {name}, or the port can't. Correct the file and reload; `spine validate` names the error."
    )
}

pub(super) fn reason(error: &InvalidOffer) -> String {
    response_without_values(error.text.strip_prefix("Request decode failed: ").unwrap_or(&error.text))
}
