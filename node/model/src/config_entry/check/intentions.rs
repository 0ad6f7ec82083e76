//! Sources of `service-intentions`.

use serde_json::{Map, Value};
use spine_core::mesh::Intention;

use super::permissions;
use crate::{config_entry::Error, says_nothing};

/// Decodes the sources, and adds to each the fields that Consul computes. Conditions that proxies don't
/// enforce are refused, because an intention without them would allow more than its author wants.
pub(crate) fn decode(destination: &str, fields: &mut Map<String, Value>) -> Result<Vec<Intention>, Error> {
    if fields.get("JWT").is_some_and(|jwt| !says_nothing(jwt)) {
        return Err(Error::unsupported("intentions with JWT"));
    }
    let sources = fields.get_mut("Sources").and_then(Value::as_array_mut);
    let sources = sources.filter(|sources| !sources.is_empty());
    let sources = sources.ok_or_else(|| Error::invalid("At least one source is required"))?;
    permissions::check(destination, sources)?;
    let mut intentions = Vec::new();
    for (position, source) in sources.iter_mut().enumerate() {
        for name in ["Peer", "SamenessGroup", "Namespace", "Partition"] {
            let is_default = matches!(name, "Namespace" | "Partition")
                && source.get(name).is_some_and(|value| value == "default");
            if !is_default && !says_nothing(&source[name]) {
                return Err(Error::unsupported(format!("intentions with {name}")));
            }
        }
        let mut intention = Intention::default();
        intention.source = source["Name"].as_str().unwrap_or_default().into();
        intention.allows = match source["Action"].as_str() {
            _ if permissions::has_permissions(source) => false,
            Some("allow") => true,
            Some("deny") => false,
            _ => {
                return Err(Error::invalid(format!(
                    "Sources[{position}].Action must be set to 'allow' or 'deny'"
                )));
            }
        };
        if let Some(fields) =
            source.as_object_mut().filter(|fields| fields.get("Action").is_some_and(says_nothing))
        {
            fields.remove("Action");
        }
        // The source has an action or permissions, so it is an object.
        source["Precedence"] = intention.precedence(destination).into();
        source["Type"] = "consul".into();
        intentions.push(intention);
    }
    Ok(intentions)
}
