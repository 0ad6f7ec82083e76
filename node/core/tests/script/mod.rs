//! Language of the golden scripts: commands and queries on a state.

#![allow(
    clippy::field_reassign_with_default,
    reason = "outside of the core, these structures can't be built in another way"
)]

pub(crate) mod access;
mod amend;
mod audit;
mod catalog_txn;
mod config_entry;
mod etcd;
mod governance;
mod host_timing;
mod identity;
mod link;
pub(crate) mod lists;
mod machines;
mod mesh;
mod mirror;
mod parse;
mod queue;
pub(crate) mod restore;
mod secret;
mod show;
mod stored;
mod txn;

use std::{
    error::Error,
    fmt::Write as _,
    path::{Path, PathBuf},
};

use goldenscript::{ArgumentConsumer, Context, Runner};
use spine_core::{
    AllChecks, AllEndpoints, AllLeases, AutopilotSettings, CaRoots, Command, CountKeys, Entry, FindInstance,
    GetKey, Index, InstanceHealth, KeyNames, LeaseId, LeaseUsage, ListKeys, ListKeysAt, Members,
    MirrorStatus, NodeChecks, NodeServices, Nodes, OneCheck, OneLease, Query, ReadCatalogTxn, ReadTxn,
    RenewalRequest, Request, Revision, ServiceChecks, ServiceHealth, Services, SessionId, State, Status,
    Time, Topic, WallTime,
    access::Authorization,
    codec,
    snapshot::{self, Header, Restore},
};

use self::{
    access::AccessScript,
    parse::{
        ParsedRequests, check_key, command, instance, interest, node, pos, range, request, service, ttl,
    },
};

/// Output of a script's command.
pub(crate) type CommandOutput = Result<String, Box<dyn Error>>;

/// State of a script, with its clock. By default it begins at feature level 1, as the replay of a log does.
#[derive(Default)]
pub(crate) struct Script {
    state: State,
    now: Time,
    /// Renewals that were created but not applied yet.
    held: Vec<RenewalRequest>,
    access: AccessScript,
    /// Requests that the leader has authorized, and that aren't applied yet.
    proposed: Vec<Request>,
    /// State at the last `save`.
    saved: State,
    /// Entries that were applied.
    pub(crate) entries: Vec<Entry>,
}

impl Runner for Script {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _context: &Context) -> CommandOutput {
        let mut args = command.consume_args();
        let output = self.step(&command.name, &mut args)?;
        args.reject_next()?;
        Ok(output)
    }
}

impl Script {
    /// Script that begins with an empty state at the newest feature level.
    pub(crate) fn newest() -> Self {
        Self { state: State::new().with_newest_rules(), ..Self::default() }
    }

    fn step(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        match name {
            "time" => {
                self.now = self.now.after(ttl(pos(args)?)?);
                Ok(format!("{}", self.now.0))
            }
            "due" => Ok(self
                .state
                .next_deadline()
                .map_or("never".into(), |at| format!("{} in {}", at.0, at.since(self.now)))),
            "propose" => Ok(match self.access.request(args, &self.state)? {
                Ok(request) => {
                    self.proposed.push(request);
                    String::new()
                }
                Err(refusal) => refusal,
            }),
            "send" => Ok(match self.access.request(args, &self.state)? {
                Ok(request) => self.apply(vec![request]),
                Err(refusal) => refusal,
            }),
            "plan_sidecar" => Ok(match mesh::plan(&self.state, args)? {
                Ok(command) => {
                    self.proposed.push(Request::internal(command));
                    String::new()
                }
                Err(rejection) => rejection.to_string(),
            }),
            "apply_proposed" => {
                let proposed = std::mem::take(&mut self.proposed);
                Ok(self.apply(proposed))
            }
            "save" => {
                self.saved = self.state.clone();
                Ok(String::new())
            }
            "plan_restore" => Ok(match restore::steps(&self.state, &self.saved) {
                Ok(steps) => {
                    self.proposed.extend(steps.iter().flatten().cloned().map(Request::internal));
                    format!("{} commands", steps.iter().flatten().count())
                }
                Err(rejection) => rejection.to_string(),
            }),
            "resume" => {
                self.state = self.saved.resumed(100);
                Ok(String::new())
            }
            "machine_silent" | "machine_heard" | "server_machine" => {
                let report = machines::report(&self.state, name, args)?;
                Ok(report.map_or("no report".into(), |report| self.apply(vec![Request::internal(report)])))
            }
            "probed_beside" | "lapsed" | "own_id" | "meant_by" => machines::answer(&self.state, name, args),
            "held" => Ok(format!("{:?}", self.state.hold())),
            "clients_session" => {
                let checked = self.state.check_clients_session(SessionId(pos(args)?.parse()?));
                Ok(checked.map_or_else(|rejection| rejection.to_string(), |()| "yes".into()))
            }
            "snapshot" => self.snapshot(),
            "header" => Ok(hex(&Header::of(&self.state).encode())),
            "rows" => self.rows(args),
            "stored" => Ok(format!("{} bytes", self.state.bytes())),
            "oldest" => Ok(self.state.changes().oldest().to_string()),
            "entry" => self.entry(args),
            "repeat" => self.repeat(args),
            "bytes" => bytes(args),
            "decode" => decode(args),
            "renewal" => {
                let held = self.hold(args)?;
                Ok(held.map_or("not a renewal".into(), |held| self.renew(vec![held])))
            }
            "hold" => {
                let held = self.hold(args)?;
                let said = if held.is_some() { "held" } else { "not a renewal" };
                self.held.extend(held);
                Ok(said.into())
            }
            "extend" => self.extend(args),
            "renew_held" => {
                let held = std::mem::take(&mut self.held);
                Ok(self.renew(held))
            }
            name => {
                if let Some(answer) = self.ask(name, args)? {
                    return Ok(answer);
                }
                if let Some(output) = self.access.step(name, args, &self.state)? {
                    return Ok(output);
                }
                let request = request(name, args)?;
                Ok(self.apply(vec![request]))
            }
        }
    }

    fn apply(&mut self, requests: Vec<Request>) -> String {
        let entry = Entry { time: self.now, wall: WallTime(self.now.0), requests };
        // The entry is encoded and decoded first, as in the log.
        let entry = codec::decode_entry(&codec::encode_entry(&entry)).expect("an entry comes back");
        let batch = self.state.apply(&entry);
        self.entries.push(entry);
        // Scripts that reach a bound of the catalog would take minutes.
        if self.state.catalog().instances().nth(200).is_none() {
            lists::compare(&self.state);
            self.state.check_references().expect("a snapshot file of this state can be restored");
        }
        let mut lines: Vec<_> = batch.applied.iter().map(show::applied).collect();
        lines.extend(
            batch.events.iter().flat_map(|event| event.each(&[Topic::All])).map(|event| show::event(&event)),
        );
        lines.join("\n")
    }

    /// `extend [bytes=N] [hosts=yes]`: applies the extensions after an outage, in entries of at most N bytes. With
    /// `hosts`, applies those of an overload for the next two seconds.
    fn extend(&mut self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let bytes_max = args.take_key("bytes").map_or(Ok(u64::MAX), str::parse)?;
        let hosts_until = args.take_key("hosts").map(|_| self.now.after(spine_core::Ttl::seconds(2)));
        let (mut cursor, mut output) = (Some(spine_core::ExtensionCursor::default()), String::new());
        while let Some(from) = cursor {
            let batch = match hosts_until {
                Some(soon) => self.state.host_extensions(soon, &from, bytes_max),
                None => self.state.extensions(self.now, &from, bytes_max),
            };
            if !batch.renewals.is_empty() {
                let _ = writeln!(output, "{}", self.renew(batch.renewals));
            }
            cursor = batch.next;
        }
        Ok(if output.is_empty() { "nothing to extend".into() } else { output })
    }

    /// `entry "COMMAND" …`: applies several commands in one entry.
    fn entry(&mut self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let mut requests = Vec::new();
        while let Some(line) = args.next_pos() {
            requests.append(&mut requests_of(line)?);
        }
        Ok(self.apply(requests))
    }

    /// `repeat COUNT "COMMAND"`: applies a command several times in one entry. `{}` in the command is
    /// replaced by the number of the repetition. Only the last outcome is shown.
    fn repeat(&mut self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let count: usize = pos(args)?.parse()?;
        let line = pos(args)?;
        let mut requests = Vec::new();
        for number in 1..=count {
            requests.append(&mut requests_of(&line.replace("{}", &number.to_string()))?);
        }
        let output = self.apply(requests);
        let outcomes = output.lines().take(count);
        Ok(outcomes.last().unwrap_or_default().to_owned())
    }

    /// Converts a command to a renewal, if it can be one.
    fn hold(&self, args: &mut ArgumentConsumer<'_>) -> Result<Option<RenewalRequest>, Box<dyn Error>> {
        let name = pos(args)?;
        let renewal = self.state.as_renewal(&command(name, args)?);
        Ok(renewal.map(|renewal| RenewalRequest { authorization: Authorization::internal(), renewal }))
    }

    fn renew(&mut self, renewals: Vec<RenewalRequest>) -> String {
        self.apply(vec![Request::internal(Command::Renew(renewals))])
    }

    /// `rows [TABLE…] [limit=N]`: rows of a snapshot, in hexadecimal.
    fn rows(&self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let limit = args.take_key("limit").map(str::parse).transpose()?;
        let tables: Vec<_> = std::iter::from_fn(|| args.next_pos()).collect();
        let bytes: Vec<_> = snapshot::chunks(&self.state).flatten().collect();
        let mut rest = &bytes[..];
        let mut lines = Vec::new();
        while let Some((length, body)) = rest.split_first_chunk() {
            let (row, after) = body.split_at(u32::from_le_bytes(*length) as usize);
            lines.push(hex(row));
            rest = after;
        }
        lines.retain(|line| tables.is_empty() || tables.contains(&&line[..2]));
        lines.truncate(limit.unwrap_or(usize::MAX));
        Ok(lines.join("\n"))
    }

    fn snapshot(&mut self) -> CommandOutput {
        let header = Header::decode(&Header::of(&self.state).encode())?;
        let mut restore = Restore::new(header)?;
        let mut count = 0;
        for chunk in snapshot::chunks(&self.state) {
            restore.push(&chunk)?;
            count += 1;
        }
        self.state = restore.finish()?;
        Ok(format!(
            "restored from {count} chunks, index {}, revision {}",
            self.state.index(),
            self.state.revision()
        ))
    }

    fn ask(&self, question: &str, args: &mut ArgumentConsumer<'_>) -> Result<Option<String>, Box<dyn Error>> {
        let state = &self.state;
        let limit = args.take_key("limit").map(str::parse).transpose()?;
        Ok(Some(match question {
            "get" => show::answer(&GetKey(pos(args)?.to_owned().into()).ask(state), show::row),
            "list" => show::answer(&ListKeys { range: range(args), limit }.ask(state), show::page),
            "at" => {
                let revision = Revision(pos(args)?.parse()?);
                let answer = ListKeysAt { range: range(args), revision, limit }.ask(state);
                show::answer(&answer, |page| page.as_ref().map_or_else(ToString::to_string, show::page))
            }
            "count" => show::answer(&CountKeys(range(args)).ask(state), ToString::to_string),
            "names" => {
                let prefix = args.next_pos().unwrap_or_default().to_owned().into();
                let separator = args.take_key("separator").map(|separator| separator.to_owned().into());
                show::answer(&KeyNames { prefix, separator }.ask(state), |names| show::keys(names))
            }
            "nodes" => show::answer(&Nodes.ask(state), |nodes| show::lines(nodes, |node| show::node(node))),
            "node" => show::answer(&NodeServices { node: pos(args)?.into() }.ask(state), show::node_services),
            "host" => show::answer(&spine_core::HostRows(node(args)?).ask(state), |found| {
                found.as_ref().map_or("none".into(), show::host)
            }),
            "timed" => host_timing::ask(state, args)?,
            "services" => show::answer(&Services.ask(state), show::services),
            "service" => {
                show::answer(&service_health(state, &service(args)?), |all| show::lines(all, show::endpoint))
            }
            "endpoints" => show::answer(&AllEndpoints.ask(state), |all| show::lines(all, show::endpoint)),
            "instance" => {
                let answer = InstanceHealth(instance(args)?).ask(state);
                show::answer(&answer, |found| found.as_ref().map_or("none".into(), show::endpoint))
            }
            "through" => {
                let found = spine_core::RegisteredThrough(node(args)?).ask(state).value;
                let keys = found.iter().map(|row| format!("{}/{}", row.node.name, row.instance.service.id));
                format!("[{}]", keys.collect::<Vec<_>>().join(" "))
            }
            "service_through" => {
                let query =
                    spine_core::ServiceThrough { server: node(args)?, all: ServiceHealth(service(args)?) };
                format!("[{}]", show::lines(&query.ask(state).value, show::endpoint).trim_end())
            }
            "node_of_check" => {
                let found = spine_core::NodeOfInstanceCheck(check_key(args)?).ask(state).value;
                found.map_or("none".into(), |node| node.to_string())
            }
            "held_checks" => {
                let checks = state.checks_of_held_hosts();
                let line = |(check, by): (&std::sync::Arc<spine_core::Check>, spine_core::Assignment)| {
                    format!("{}/{} by {} since {}", check.node, check.definition.id, by.member, by.since.0)
                };
                format!("[{}]", checks.map(line).collect::<Vec<_>>().join(", "))
            }
            "find" => show::answer(&FindInstance(instance(args)?).ask(state), |found| match found {
                Ok(Some(key)) => format!("{}/{}", key.node, key.id),
                Ok(None) => "none".into(),
                Err(rejection) => rejection.to_string(),
            }),
            "node-checks" => {
                show::answer(&NodeChecks(node(args)?).ask(state), |all| show::lines(all, show::check_view))
            }
            "service-checks" => show::answer(&ServiceChecks(service(args)?).ask(state), |all| {
                show::lines(all, show::check_view)
            }),
            "checks" => {
                let status =
                    args.next_pos().map(|word| Status::parse(word).ok_or("no such status")).transpose()?;
                show::answer(&AllChecks { status }.ask(state), |all| show::lines(all, show::check_view))
            }
            "check" => {
                let answer = OneCheck(check_key(args)?).ask(state);
                show::answer(&answer, |found| found.as_ref().map_or("none".into(), show::check_view))
            }
            "autopilot" => show::answer(&AutopilotSettings.ask(state), |stored| format!("{stored:?}\n")),
            "mirror-status" => MirrorStatus.ask(state).value.as_ref().map_or("none".into(), mirror::show),
            "mirror-safeguards" => mirror::show_safeguards(&spine_core::MirrorSafeguards.ask(state).value),
            "members" => show::answer(&Members.ask(state), |all| show::lines(all, show::member)),
            "roots" => show::answer(&CaRoots.ask(state), |all| {
                show::lines(all, |root| {
                    format!("{} active={} index={}", root.root.id, root.active, root.index)
                })
            }),
            "log" => {
                let from = Index(args.take_key("from").unwrap_or("1").parse()?);
                let max = limit.unwrap_or(usize::MAX);
                let interest = interest(args);
                let (events, through) = state.changes().since(from, &interest, max);
                let through = through.map_or("all".into(), |index| index.to_string());
                format!("through {through}\n{}", show::lines(&events, show::event))
            }
            "lease" => {
                let id = LeaseId(pos(args)?.parse()?);
                let keys: Vec<_> = state.kv().of_lease(id).cloned().collect();
                let locks: Vec<_> = state.kv().locked_by(id).cloned().collect();
                let locks =
                    if locks.is_empty() { String::new() } else { format!(" locks {}", show::keys(&locks)) };
                let until = state.lease_deadline(id).map_or("none".into(), |time| time.0.to_string());
                format!("until {until} keys {}{locks}", show::keys(&keys))
            }
            "usage" => {
                let query =
                    LeaseUsage { lease: LeaseId(pos(args)?.parse()?), limit: limit.unwrap_or(usize::MAX) };
                show::answer(&query.ask(state), show::usage)
            }
            "changes" => etcd::changes(state, args)?,
            "read_nested" => etcd::read(state, args)?,
            "etcd-cluster" => format!("{:?}", state.etcd_cluster()),
            "queue" => queue::front(state, args, limit)?,
            "holder" => queue::holder(state, args)?,
            "data_key" => queue::data_key(state, args)?,
            "place" => queue::position(state, args, limit)?,
            "terms" => {
                let answer = OneLease(LeaseId(pos(args)?.parse()?)).ask(state);
                show::answer(&answer, |found| found.as_ref().map_or("none".into(), show::lease))
            }
            "leases" => {
                let query = AllLeases {
                    node: args.take_key("node").map(spine_core::NodeName::parse).transpose()?,
                    after: args.take_key("after").map(str::parse).transpose()?.map(LeaseId),
                    limit,
                };
                show::answer(&query.ask(state), |all| show::lines(all, show::lease))
            }
            "team_use" => audit::team_use(state),
            "trail" => audit::trail(state, args, limit)?,
            "read_catalog" => {
                let answer = ReadCatalogTxn(catalog_txn::txn(args)?).ask(state);
                show::answer(&answer, |outcome| {
                    outcome.as_ref().map_or_else(ToString::to_string, show::outcome)
                })
            }
            "read" => show::answer(&ReadTxn(txn::txn(args)?).ask(state), |outcome| {
                outcome.as_ref().map_or_else(ToString::to_string, show::outcome)
            }),
            _ => return link::ask(state, question, args),
        }))
    }
}

/// Encoded entry with one command, in hexadecimal. `rules=N` is the feature level of the release that wrote it.
fn bytes(args: &mut ArgumentConsumer<'_>) -> CommandOutput {
    let level: u32 = args.take_key("rules").unwrap_or("1").parse()?;
    let requests = vec![request(pos(args)?, args)?];
    let entry = Entry { time: Time(1), wall: WallTime(2), requests };
    let bytes = if level < 4 { in_format_1(&entry) } else { codec::encode_entry(&entry) };
    assert_eq!(codec::decode_entry(&bytes)?, entry, "an entry comes back");
    Ok(hex(&bytes))
}

/// Encodes an entry as the feature levels before 4 did.
pub(crate) fn in_format_1(entry: &Entry) -> Vec<u8> {
    let body = codec::encode_row(&(entry.time, entry.wall, &entry.requests));
    [&1_u16.to_le_bytes()[..], &body].concat()
}

/// Decodes an entry that is given in hexadecimal.
fn decode(args: &mut ArgumentConsumer<'_>) -> CommandOutput {
    let bytes = from_hex(pos(args)?).ok_or("hexadecimal")?;
    Ok(match codec::decode_entry(&bytes) {
        Ok(entry) => format!("{} requests at {}", entry.requests.len(), entry.time.0),
        Err(error) => error.to_string(),
    })
}

/// Parses one line of a script to requests.
pub(crate) fn requests_of(line: &str) -> Result<Vec<Request>, Box<dyn Error>> {
    let mut parsed = ParsedRequests::default();
    goldenscript::generate(&mut parsed, &format!("{line}\n---\n"))?;
    Ok(parsed.requests)
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("a string takes all");
        hex
    })
}

/// Runs all scripts below a directory, each from a new `begin()`.
pub(crate) fn run_all(directory: &Path, begin: fn() -> Script) {
    let found = files(directory);
    assert!(!found.is_empty(), "no scripts in {}", directory.display());
    for path in found {
        goldenscript::run(&mut begin(), &path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

/// All files below a directory, sorted.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory of scripts") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.append(&mut files(&path));
        } else {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Health of a service. Asserts that its pages show the same, also during a hold, and that each held instance
/// says so in a check's output.
fn service_health(
    state: &State,
    service: &spine_core::ServiceName,
) -> spine_core::Answer<Vec<spine_core::Endpoint>> {
    let all = ServiceHealth(service.clone()).ask(state);
    for (at, endpoint) in all.value.iter().enumerate() {
        let says_held = endpoint.checks.iter().any(|check| check.output.starts_with("held as passing"));
        assert_eq!(says_held, endpoint.held, "{endpoint:?}");
        let page = spine_core::ShuffledInstances {
            service: service.clone(),
            tag: None,
            seed: 1,
            positions: at..at + 1,
        };
        assert!(
            page.ask(state).value.endpoints.iter().all(|endpoint| all.value.contains(endpoint)),
            "{page:?}"
        );
    }
    all
}
