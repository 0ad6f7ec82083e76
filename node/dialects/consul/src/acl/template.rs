//! `/v1/acl/templated-policy` and `/v1/acl/templated-policies`, and templated policies within other rows.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::json;
use spine_core::access::{PolicyTemplate, TemplatedPolicy};
use spine_registry::login::is_identity_name;

use super::{builtin, decode, read_tables, rules, wire::PolicyWire};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Variables of a template, as clients send and get them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Variables {
    pub(super) name: Arc<str>,
}

impl Variables {
    /// `None` if there is no name.
    pub(super) fn of(name: &Arc<str>) -> Option<Self> {
        (!name.is_empty()).then(|| Self { name: name.clone() })
    }
}

/// Templated policy in the body of a token or a role.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TemplatedBody {
    templatename: String,
    templatevariables: Variables,
    datacenters: Vec<Arc<str>>,
}

impl TemplatedBody {
    pub(super) fn policy(&self) -> Result<TemplatedPolicy, Failure> {
        let policy = checked(&self.templatename, &self.templatevariables).map_err(Failure::Acl)?;
        Ok(TemplatedPolicy { datacenters: self.datacenters.clone(), ..policy })
    }
}

/// Templated policy of a token or a role.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TemplatedWire<'a> {
    template_name: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    template_variables: Option<Variables>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    datacenters: &'a [Arc<str>],
}

impl<'a> TemplatedWire<'a> {
    pub(super) fn of(policy: &'a TemplatedPolicy) -> Self {
        Self {
            template_name: policy.template.as_str(),
            template_variables: Variables::of(&policy.name),
            datacenters: &policy.datacenters,
        }
    }
}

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
    let template = parse(&call.name()?).map_err(Failure::bad_request)?;
    Ok(call.json(&TemplateWire::of(template)).with_all(found.headers))
}

/// Shows the policy that a template gives with the variables in the body.
pub(crate) async fn preview(call: Call) -> HandlerResult {
    read_tables(&call).await?;
    let variables = match call.body.trim_ascii() {
        // Go's client sends `null` for a template without variables.
        b"" | b"null" => Variables::default(),
        _ => decode(&call, "Templated policy variables")?,
    };
    let policy = checked(&call.name()?, &variables).map_err(Failure::bad_request)?;
    Ok(call.json(&PolicyWire::of(&builtin::of_template(&policy))))
}

fn parse(name: &str) -> Result<PolicyTemplate, String> {
    PolicyTemplate::parse(name).ok_or_else(|| {
        let known = PolicyTemplate::ALL.map(PolicyTemplate::as_str).join(", ");
        format!("Invalid templated policy Name: {name:?}; the names are {known}")
    })
}

/// Templated policy for all data centres. A needless name is an error, because its author expects rights for
/// that name alone.
fn checked(template: &str, Variables { name }: &Variables) -> Result<TemplatedPolicy, String> {
    let template = parse(template)?;
    let problem = match (template.needs_name(), name.is_empty()) {
        (true, true) => "name is required",
        (true, false) if !is_identity_name(name) => {
            "invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed"
        }
        (false, false) => "it has no variables",
        _ => return Ok(TemplatedPolicy { template, name: name.clone(), datacenters: Vec::new() }),
    };
    Err(format!("validation error for templated policy {:?}: {problem}", template.as_str()))
}
