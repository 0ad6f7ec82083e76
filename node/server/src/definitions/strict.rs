//! Strict reading of a file: as Consul reads it, with an error for each unknown key and wrong value.
//!
//! The reading goes on after an error, so the result is also the most that can be read of a wrong file.

use std::{mem, path::Path, time::Duration};

use spine_consul::offer::{CheckOffer, ServiceOffer};
use spine_core::{CheckKind, InstanceId, Ttl};
use spine_model::{
    Error, ErrorKind, Ignored,
    catalog::{CheckBody, ServiceBody},
    duration::GoDuration,
    names::{self, folded, is_same},
    syntax::{self, Member, Object},
};

use super::{
    Script,
    block::{Block, NO_BLOCK},
    content::{Content, defined, placeholder, reason, wrong_file_notes},
    is_json, settings,
};

/// Keys of a file that hold definitions.
const DEFINING_KEYS: &[&str] = &["service", "services", "check", "checks"];
/// Differences up to which another key is a misspelling of these. No setting of Consul is so near.
const MISSPELLING_DISTANCE_MAX: usize = 2;
/// Consul's timeout of a script.
const SCRIPT_TIMEOUT_DEFAULT: Ttl = Ttl::seconds(30);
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
        let nearest = names::nearest(&key, DEFINING_KEYS.iter().copied())
            .filter(|nearest| names::distance(&key, nearest) <= MISSPELLING_DISTANCE_MAX);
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
            let key = names::shown(&member.key);
            self.error(member.line, &format!("unknown key `{key}`; the nearest known key is `{nearest}`"));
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
        let is_check = |member: &Member| matches!(folded(&member.key).as_str(), "check" | "checks");
        let (mut check_members, members): (Vec<_>, _) = object.members.iter().cloned().partition(is_check);
        let mut block = Block::read(Object { line: object.line, members }, &mut self.content.errors);
        let mut may_lack_check = block.unknown.iter().any(may_be_check);
        // The order gives the checks their numbers, which are those of release 0.4.0.
        check_members.sort_by_key(|member| folded(&member.key));
        let mut checks = Vec::new();
        for member in &check_members {
            let objects = self.objects(member, &folded(&member.key));
            may_lack_check |= objects.is_none();
            for object in objects.into_iter().flatten().filter(|object| !object.members.is_empty()) {
                checks.push(Block::<CheckBody>::read(object.clone(), &mut self.content.errors));
            }
        }
        let Some(offer) = self.service_offer(&mut block) else {
            return;
        };
        self.content.warnings.extend(block.warnings());
        let id = offer.service.id.clone();
        if self.content.service(&id).is_some() {
            return self.error(object.line, "this service has the ID of an earlier one; give each an `id`");
        }
        let (count, first) = (checks.len(), self.content.checks.len());
        for (number, mut check) in (1..).zip(checks) {
            check.body.complete(&offer.service, (count > 1).then_some(number), &mut check.ignored);
            if check.token.is_some() && check.token != block.token {
                check.ignored.add("token");
            }
            check.token.clone_from(&block.token);
            may_lack_check |= !self.check(check);
        }
        // Some limits count a service together with its checks.
        let whole = offer.with_checks(self.content.checks[first..].iter().map(|check| &check.offer));
        if let Err(error) = ServiceOffer::new(whole, &mut Ignored::default()) {
            self.error(object.line, &reason(&error));
            for check in self.content.checks.drain(first..) {
                self.content.scripts.remove(&check.offer.definition.id);
            }
            may_lack_check = true;
        }
        self.content.services.push(defined(offer, block.token.as_deref(), self.file));
        // Without its port, a passing instance would get traffic on port 0.
        let lacks_port =
            block.is_wrong("port") || !block.has("port") && block.unknown.iter().any(may_be_port);
        if may_lack_check || lacks_port {
            self.content.add_placeholder(&id);
        }
    }

    /// Converts a service without its wrong keys. `None` if its name or its id is wrong.
    fn service_offer(&mut self, block: &mut Block<ServiceBody>) -> Option<ServiceOffer> {
        if block.is_wrong("id") || block.is_wrong("name") {
            return None;
        }
        if let Ok((offer, _)) = ServiceOffer::new(block.body.clone(), &mut block.ignored) {
            return Some(offer);
        }
        let convert = |keys: &[&str]| {
            let converted = ServiceOffer::new(block.only(keys), &mut Ignored::default());
            converted.map(|(offer, _)| offer).map_err(|error| reason(&error))
        };
        let mut good = vec!["ID", "Name"];
        let mut offer = convert(&good).map_err(|problem| self.error(block.line_of(""), &problem)).ok()?;
        for key in ServiceBody::FIELDS.iter().copied().filter(|key| block.has(key)) {
            // A proxy is valid only with both keys.
            let added = if matches!(key, "Kind" | "Proxy") { vec!["Kind", "Proxy"] } else { vec![key] };
            match convert(&[good.as_slice(), &added].concat()) {
                Ok(larger) => {
                    offer = larger;
                    good.extend(added);
                }
                Err(_) if key == "Kind" && block.has("Proxy") => {}
                Err(problem) => self.error(block.line_of(key), &problem),
            }
        }
        Some(offer)
    }

    fn separate_check(&mut self, object: &Object) {
        let mut block = Block::<CheckBody>::read(object.clone(), &mut self.content.errors);
        if block.body.name.is_empty() {
            block.body.name = String::from(block.body.own_id());
        }
        // It may have lost its `service_id`. As a check of the host it would take all services down.
        let is_doubtful = block.body.service_id.is_empty() && (self.is_cut || !block.unknown.is_empty());
        let has_service = block.has("service_id");
        if is_doubtful || !self.check(block) {
            self.may_lack_check |= is_doubtful || has_service;
        }
    }

    /// Adds a check, or a placeholder for a wrong check of a service. Returns false if it has added neither.
    fn check(&mut self, mut block: Block<CheckBody>) -> bool {
        let line = block.line_of("");
        if !mem::take(&mut block.body.script).is_empty() {
            let problem =
                "is no longer a key of Consul; write `args`, a list of the program and its arguments";
            self.error(block.line_of("script"), &format!("`script` {problem}"));
        }
        let converted = block.wrong.is_empty().then(|| self.check_offer(&mut block));
        let converted =
            converted.and_then(|result| result.map_err(|problem| self.error(line, &problem)).ok());
        let Some((offer, script)) = converted.or_else(|| Some((self.placeholder_for(&block)?, None))) else {
            return false;
        };
        self.content.warnings.extend(block.warnings());
        if self.content.check(&offer.definition.id).is_some() {
            self.error(line, "this check has the ID of an earlier one; give each an `id`");
            return false;
        }
        self.content.scripts.extend(script.map(|script| (offer.definition.id.clone(), script)));
        self.content.checks.push(defined(offer, block.token.as_deref(), self.file));
        true
    }

    fn placeholder_for(&self, block: &Block<CheckBody>) -> Option<CheckOffer> {
        let CheckBody { name, service_id, .. } = &block.body;
        let id = Some(block.body.own_id()).filter(|id| !id.is_empty() && !service_id.is_empty())?;
        // A program goes on with its heartbeats, which would make a placeholder under this id pass.
        let is_probe = block.has("interval") && !block.has("ttl");
        let id = if is_probe { id.to_owned() } else { format!("{id}:definition") };
        placeholder(&id, name, service_id, &wrong_file_notes(self.file)).ok()
    }

    fn check_offer(&mut self, block: &mut Block<CheckBody>) -> Result<(CheckOffer, Option<Script>), String> {
        let mut body = block.body.clone();
        let args = [mem::take(&mut body.args), mem::take(&mut body.script_args)].concat();
        let script = (!args.is_empty()).then(|| script(body.clone(), args)).transpose()?;
        if let Some(script) = &script {
            // A report may be late by one run, and by as long as the host may be silent.
            let ttl = script.interval.saturating_mul(2) + script.timeout + self.scripts.unwrap_or_default();
            body.ttl = Ttl(ttl.as_millis().try_into().unwrap_or(u64::MAX)).into();
            (body.interval, body.timeout) = Default::default();
        }
        let offer = CheckOffer::new(&body, &mut block.ignored).map_err(|error| reason(&error))?;
        if script.is_none() || self.scripts.is_some() {
            return Ok((offer, script));
        }
        let line = block.line_of("");
        self.content.warnings.push(format!("line {line}: {SCRIPTS_DISABLED} It is critical."));
        let check = &offer.definition;
        let service = check.service.as_ref().map_or("", InstanceId::as_str);
        Ok((placeholder(check.id.as_str(), &check.name, service, SCRIPTS_DISABLED)?, None))
    }
}

/// True if an unknown key of a service may be a misspelt check, or a part of one.
fn may_be_check(error: &Error) -> bool {
    let ErrorKind::Unknown { known, is_block } = error.kind else { return false };
    let key = error.path.name();
    error.path.0.len() == 1
        && (is_block
            || names::nearest(key, known.iter().copied()).is_some_and(|name| name.starts_with("Check"))
            || CheckBody::FIELDS.iter().any(|name| is_same(name, key)))
}

/// True if an unknown key of a service is a misspelt `port`.
fn may_be_port(error: &Error) -> bool {
    error.path.0.len() == 1 && names::distance(error.path.name(), "port") == 1
}

/// Validates a script check. Its interval and timeout follow the rules of a probe, so it is converted as one.
fn script(mut body: CheckBody, args: Vec<String>) -> Result<Script, String> {
    const OTHER_KIND: &str = "args: a check that runs a program can't be of another kind as well";
    if [&body.http, &body.tcp, &body.grpc].iter().any(|target| !target.is_empty()) {
        return Err(OTHER_KIND.to_owned());
    }
    "localhost:1".clone_into(&mut body.tcp);
    if body.timeout == GoDuration::default() {
        body.timeout = SCRIPT_TIMEOUT_DEFAULT.into();
    }
    let offer = CheckOffer::new(&body, &mut Ignored::default()).map_err(|error| reason(&error))?;
    let CheckKind::Tcp(probe) = offer.definition.kind else {
        return Err(OTHER_KIND.to_owned());
    };
    Ok(Script { args, interval: probe.pace.interval.duration(), timeout: probe.pace.timeout.duration() })
}
