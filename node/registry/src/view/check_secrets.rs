//! Secrets of checks. The headers, the body and the URL's password of a check are shown only to those who may
//! write it, and to the agent that runs it. That holds in the mode `writes` too, in which everybody may read
//! the rest. Under public discovery, [its details](Check::remove_details) need the same, or the right to read `operator`.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use spine_core::{
    Check, CheckKind, CheckVisitor, ServiceName, VisitChecks,
    access::{Access, Need, Resource},
    health::without_password,
};

use super::View;

impl View {
    /// Leaves out of a value the secrets of the checks that the sender may not write.
    pub(crate) fn conceal<T>(&self, value: &mut T, visit: VisitChecks<T>) {
        self.conceal_each(&mut |conceal| visit(value, conceal));
    }

    fn conceal_each(&self, visit: &mut dyn FnMut(&mut CheckVisitor<'_>)) {
        if self.shows_all_secrets() {
            return;
        }
        // Most checks of an answer have the same owner.
        let mut decided = BTreeMap::new();
        let mut may_write = |resource, name: &str| {
            let decide = || self.explain(&Need::named(Access::Write, resource, name)).allowed;
            *decided.entry((resource, name.to_owned())).or_insert_with(decide)
        };
        let has_public_discovery = self.access_settings().has_public_discovery();
        let is_operator =
            LazyCell::new(|| self.explain(&Need::unnamed(Access::Read, Resource::Operator)).allowed);
        visit(&mut |check, service| {
            let hides_details = has_public_discovery && check.has_details() && !*is_operator;
            if !hides_details && !check.may_have_secrets() {
                return;
            }
            let is_nodes = check.definition.service.is_none() || check.details.on_host;
            let is_shown = service
                .is_some_and(|name: &ServiceName| may_write(Resource::Service, name.as_str()))
                || is_nodes && may_write(Resource::Node, check.node.as_str());
            if !is_shown {
                let check = Arc::make_mut(check);
                remove_secrets(check);
                if hides_details {
                    check.remove_details();
                }
            }
        });
    }
}

/// Leaves out the secrets of one check.
pub fn remove_secrets(check: &mut Check) {
    if let CheckKind::Http(probe) = &mut check.definition.kind {
        let url: Arc<str> = without_password(&probe.url).into();
        if url != probe.url {
            // Probes of release 0.4.0 quote a URL that they can't parse.
            check.output = check.output.replace(&*probe.url, &url).into();
        }
        probe.url = url;
        probe.header = BTreeMap::new();
        probe.body = "".into();
    }
    check.details.monitor = monitor_without_secrets(&check.details.monitor).into();
}

/// Definition of an external monitor, which is a JSON object with Consul's names, without its secrets.
#[cfg(feature = "dialects")]
fn monitor_without_secrets(monitor: &str) -> String {
    use serde_json::Value;

    let Ok(Value::Object(mut fields)) = serde_json::from_str(monitor) else {
        return String::new();
    };
    fields.retain(|name, _| name != "Header" && name != "Body");
    if let Some(Value::String(url)) = fields.get_mut("HTTP") {
        *url = without_password(url).into_owned();
    }
    Value::Object(fields).to_string()
}

/// Without the dialects there is no parser, so the whole definition is left out.
#[cfg(not(feature = "dialects"))]
fn monitor_without_secrets(_monitor: &str) -> String {
    String::new()
}
