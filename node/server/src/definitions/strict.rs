//! Strict reading of a file: as Consul reads it, with an error for each unknown key and wrong value.
//!
//! The reading goes on after an error, so the result is also the most that can be read of a wrong file.

use std::{path::Path, time::Duration};

use serde_json::{Map, Value};
use spine_consul::offer::{CheckOffer, ServiceOffer};
use spine_core::{CheckKind, InstanceId};

use super::{
    Script,
    content::{Content, decode_check, decode_service, defined, placeholder, wrong_file_notes},
    is_json,
    keys::{self, Body, CHECK, NO_BLOCK, SERVICE, folded},
    settings,
    syntax::{self, Member, Object},
};

/// Keys of a file that hold definitions.
const DEFINING_KEYS: [&str; 4] = ["service", "services", "check", "checks"];
/// Differences up to which another key is a misspelling of these. No setting of Consul is so near.
const MISSPELLING_DISTANCE_MAX: usize = 2;
/// Consul's timeout of a script.
const SCRIPT_TIMEOUT_DEFAULT: &str = "30s";
pub(super) const SCRIPTS_DISABLED: &str =
    "This check runs a program, which only `spine agent --enable-local-script-checks` does.";

/// Reads a file. `scripts` is the lease of the host, if script checks may run.
pub(super) fn read(file: &Path, text: &str, scripts: Option<Duration>) -> Content {
    let document = syntax::parse(text, is_json(file));
    let is_cut = document.error.is_some();
    let mut reader = Reader { file, scripts, is_cut, may_lack_check: is_cut, content: Content::default() };
    for member in &document.root.members {
        reader.top_level(member);
    }
    let mut content = reader.content;
    if let Some(error) = document.error {
        // Other errors may only follow from this one, and the last setting may be half of one.
        content = Content {
            services: content.services,
            checks: content.checks,
            scripts: content.scripts,
            ..Content::default()
        };
        content.errors.push(error);
    }
    if reader.may_lack_check {
        let ids: Vec<_> = content.services.iter().map(|service| service.offer.service.id.clone()).collect();
        for id in &ids {
            content.add_placeholder(id);
        }
    }
    content
}

struct Reader<'a> {
    file: &'a Path,
    scripts: Option<Duration>,
    /// True if the file has a syntax error, so that any block may be incomplete.
    is_cut: bool,
    /// True if a check of any service of the file may be missing.
    may_lack_check: bool,
    content: Content,
}

impl Reader<'_> {
    fn error(&mut self, line: usize, problem: &str) {
        self.content.errors.push(format!("line {line}: {problem}"));
    }

    fn top_level(&mut self, member: &Member) {
        let key = folded(&member.key);
        let nearest = keys::nearest(&key, DEFINING_KEYS)
            .filter(|nearest| keys::distance(&key, nearest) <= MISSPELLING_DISTANCE_MAX);
        let Some(nearest) = nearest else {
            if key == "name" {
                let problem = "`name` is outside of a definition; put the keys into `service { … }` or \
                               {\"service\": {…}}";
                return self.error(member.line, problem);
            }
            return settings::read(member, &mut self.content);
        };
        let is_check = nearest.starts_with("check");
        if key != nearest {
            self.content.errors.push(keys::unknown_key(member, Some(nearest)));
            self.may_lack_check |= is_check;
            return;
        }
        let objects = self.objects(member, nearest);
        self.may_lack_check |= is_check && objects.is_none();
        for object in objects.unwrap_or_default() {
            if is_check { self.separate_check(object) } else { self.service(object) }
        }
    }

    fn objects<'a>(&mut self, member: &'a Member, name: &str) -> Option<Vec<&'a Object>> {
        let objects = member.value.objects();
        if objects.is_none() {
            self.error(member.line, &format!("`{name}` {NO_BLOCK}"));
        }
        objects
    }

    fn service(&mut self, object: &Object) {
        let is_check = |member: &&Member| matches!(folded(&member.key).as_str(), "check" | "checks");
        let (mut check_members, others): (Vec<_>, Vec<_>) = object.members.iter().partition(is_check);
        let body = Body::read(&SERVICE, object.line, others, &mut self.content.errors);
        let mut may_lack_check = body.may_lack_check;
        // The order gives the checks their numbers, which are those of release 0.4.0.
        check_members.sort_by_key(|member| folded(&member.key));
        let mut checks = Vec::new();
        for member in check_members {
            let objects = self.objects(member, &folded(&member.key));
            may_lack_check |= objects.is_none();
            for object in objects.into_iter().flatten().filter(|object| !object.members.is_empty()) {
                checks.push(Body::read(&CHECK, object.line, &object.members, &mut self.content.errors));
            }
        }
        let Some(offer) = self.service_offer(&body) else {
            return;
        };
        let id = offer.service.id.clone();
        if self.content.service(&id).is_some() {
            return self.error(object.line, "this service has the ID of an earlier one; give each an `id`");
        }
        let (count, first) = (checks.len(), self.content.checks.len());
        for (number, mut check) in (1..).zip(checks) {
            if check.text("id").or(check.text("check_id")).is_none() {
                let suffix = if count > 1 { format!(":{number}") } else { String::new() };
                check.fields.insert("id".to_owned(), format!("service:{id}{suffix}").into());
            }
            if check.text("name").is_none() {
                let name = format!("Service '{}' check", offer.service.name);
                check.fields.insert("name".to_owned(), name.into());
            }
            check.fields.insert("service_id".to_owned(), id.as_str().into());
            check.token.clone_from(&body.token);
            may_lack_check |= !self.check(&check);
        }
        // Some limits count a service together with its checks.
        let whole = offer.registration(self.content.checks[first..].iter().map(|check| &check.offer));
        if let Err(problem) = decode_service(&serde_json::from_str(&whole.body).unwrap_or_default()) {
            self.error(object.line, &problem);
            for check in self.content.checks.drain(first..) {
                self.content.scripts.remove(&check.offer.definition.id);
            }
            may_lack_check = true;
        }
        self.content.services.push(defined(offer, body.token.as_deref(), self.file));
        if may_lack_check {
            self.content.add_placeholder(&id);
        }
    }

    /// Decodes a service without its wrong fields. `None` if its name or its id is wrong.
    fn service_offer(&mut self, body: &Body) -> Option<ServiceOffer> {
        let decode = |keys: &[&str]| {
            let fields = body.fields.iter().filter(|(key, _)| keys.contains(&key.as_str()));
            let fields: Map<_, _> = fields.map(|(key, value)| (key.clone(), value.clone())).collect();
            decode_service(&fields.into()).map(|(offer, _)| offer)
        };
        let all: Vec<_> = body.fields.keys().map(String::as_str).collect();
        if let Ok(offer) = decode(&all) {
            return Some(offer);
        }
        let mut good = vec!["id", "name"];
        let mut offer = decode(&good).map_err(|problem| self.error(body.line, &problem)).ok()?;
        for key in all {
            // A proxy is valid only with both keys.
            let added = if matches!(key, "kind" | "proxy") { vec!["kind", "proxy"] } else { vec![key] };
            match decode(&[good.as_slice(), &added].concat()) {
                Ok(larger) => {
                    offer = larger;
                    good.extend(added);
                }
                Err(_) if key == "kind" && body.fields.contains_key("proxy") => {}
                Err(problem) => self.error(body.line_of(key), &problem),
            }
        }
        Some(offer)
    }

    fn separate_check(&mut self, object: &Object) {
        let errors = self.content.errors.len();
        let mut body = Body::read(&CHECK, object.line, &object.members, &mut self.content.errors);
        if let (None, Some(id)) = (body.text("name"), body.text("check_id").or(body.text("id"))) {
            body.fields.insert("name".to_owned(), id.to_owned().into());
        }
        // It may have lost its `service_id`. As a check of the host it would take all services down.
        let is_doubtful =
            body.text("service_id").is_none() && (self.is_cut || self.content.errors.len() > errors);
        if is_doubtful || !self.check(&body) {
            self.may_lack_check |= is_doubtful || body.fields.contains_key("service_id");
        }
    }

    /// Adds a check, or a placeholder for a wrong check of a service. Returns false if it has added neither.
    fn check(&mut self, body: &Body) -> bool {
        let decoded = self.check_offer(body).or_else(|problem| {
            let key = problem.split([':', '.', '[']).next().unwrap_or_default();
            self.error(body.line_of(key), &problem);
            let id = ["check_id", "id", "name"].iter().find_map(|key| body.text(key)).ok_or(())?;
            let service = body.text("service_id").and_then(|id| InstanceId::parse(id).ok()).ok_or(())?;
            let name = body.text("name").unwrap_or(id);
            // A program goes on with its heartbeats, which would make a placeholder under this id pass.
            let is_probe = body.fields.contains_key("interval") && !body.fields.contains_key("ttl");
            let id = if is_probe { id.to_owned() } else { format!("{id}:definition") };
            let offer = placeholder(&id, name, service.as_str(), &wrong_file_notes(self.file));
            offer.map(|offer| (offer, None)).map_err(drop)
        });
        let Ok((offer, script)) = decoded else {
            return false;
        };
        if self.content.check(&offer.definition.id).is_some() {
            self.error(body.line, "this check has the ID of an earlier one; give each an `id`");
            return false;
        }
        self.content.scripts.extend(script.map(|script| (offer.definition.id.clone(), script)));
        self.content.checks.push(defined(offer, body.token.as_deref(), self.file));
        true
    }

    fn check_offer(&mut self, body: &Body) -> Result<(CheckOffer, Option<Script>), String> {
        let mut fields = body.fields.clone();
        let mut args = Vec::new();
        for value in ["args", "script_args"].iter().filter_map(|key| fields.remove(*key)) {
            let more: Vec<String> =
                serde_json::from_value(value).map_err(|_| "args: expected a list of texts")?;
            args.extend(more);
        }
        if args.is_empty() {
            return Ok((decode_check(&fields.into())?, None));
        }
        let script = script(body, args, fields.clone())?;
        fields.retain(|key, _| !matches!(key.as_str(), "interval" | "timeout"));
        // A report may be late by one run, and by as long as the host may be silent.
        let ttl = script.interval.saturating_mul(2) + script.timeout + self.scripts.unwrap_or_default();
        fields.insert("ttl".to_owned(), format!("{}ms", ttl.as_millis()).into());
        let offer = decode_check(&fields.into())?;
        if self.scripts.is_some() {
            return Ok((offer, Some(script)));
        }
        self.content.warnings.push(format!("line {}: {SCRIPTS_DISABLED} It is critical.", body.line));
        let check = &offer.definition;
        let service = check.service.as_ref().map_or("", InstanceId::as_str);
        Ok((placeholder(check.id.as_str(), &check.name, service, SCRIPTS_DISABLED)?, None))
    }
}

/// Validates a script check. Its interval and timeout follow the rules of a probe, so it is decoded as one.
fn script(body: &Body, args: Vec<String>, mut fields: Map<String, Value>) -> Result<Script, String> {
    const OTHER_KIND: &str = "args: a check that runs a program can't be of another kind as well";
    if ["http", "tcp", "grpc"].iter().any(|key| body.text(key).is_some()) {
        return Err(OTHER_KIND.to_owned());
    }
    fields.insert("tcp".to_owned(), "localhost:1".into());
    fields.entry("timeout").or_insert_with(|| SCRIPT_TIMEOUT_DEFAULT.into());
    let CheckKind::Tcp(probe) = decode_check(&fields.into())?.definition.kind else {
        return Err(OTHER_KIND.to_owned());
    };
    Ok(Script { args, interval: probe.pace.interval.duration(), timeout: probe.pace.timeout.duration() })
}
