//! `/v1/acl/templated-policy` and `/v1/acl/templated-policies`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::json;
use spine_core::access::PolicyTemplate;
use spine_model::{objects::Variables, rules};
use spine_registry::objects::{builtin, links, shown};

use super::{decode, read_tables};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Template, with its rules in the notation of Go's templates.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TemplateWire {
    template_name: &'static str,
    /// JSON schema of the variables. Empty if there are none.
    schema: String,
    template: String,
    description: &'static str,
}

impl TemplateWire {
    fn of(template: PolicyTemplate) -> Self {
        let schema = || {
            let name = json!({"type": "string", "minLength": 1});
            json!({"type": "object", "properties": {"name": name}, "required": ["name"]}).to_string()
        };
        Self {
            template_name: template.as_str(),
            schema: template.needs_name().then(schema).unwrap_or_default(),
            template: rules::write(&template.rules(&"{{.Name}}".into())),
            description: template.purpose(),
        }
    }
}

/// Lists the templates by name.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let all = PolicyTemplate::ALL.map(|template| (template.as_str(), TemplateWire::of(template)));
    Ok(call.json(&BTreeMap::from(all)).with_all(found.headers))
}

/// Reads a template by its name.
pub(crate) async fn named(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let template = links::template(&call.name()?).map_err(Failure::bad_request)?;
    Ok(call.json(&TemplateWire::of(template)).with_all(found.headers))
}

/// Shows the policy that a template gives with the variables in the body.
pub(crate) async fn preview(call: Call) -> HandlerResult {
    read_tables(&call).await?;
    let variables = match call.body.trim_ascii() {
        // Go's client sends `null` for a template without variables.
        b"" | b"null" => Variables::default(),
        _ => decode(&call, "Templated policy variables")?.0,
    };
    let policy = links::templated(&call.name()?, &variables).map_err(Failure::bad_request)?;
    Ok(call.json(&shown::policy(&builtin::of_template(&policy))))
}
