//! Bodies with config entries, and the checks of their content. The registry checks what discovery chains
//! depend on.

mod intentions;
mod permissions;
mod re2;
mod route;
mod settings;

use std::{collections::BTreeMap, sync::Arc};

use serde::Deserialize;
use serde_json::{Map, Value};
use spine_core::stored::{
    ChainPart, ConfigEntry, ConfigKind, ServiceResolver, ServiceSplit, ServiceSubset, ServiceTarget,
    SubsetDefinition,
};
use spine_registry::{
    gateway::{Gateway, JwtProvider},
    view::check_nothing_hidden,
};

use super::{
    names::{NAMES, NUMBER_DURATIONS, TEXT_DURATIONS},
    parse_kind,
};
use crate::{
    duration::GoDuration,
    error::Failure,
    field_names::FieldNames,
    filter::{ENDPOINT, Filter},
    limits, unsupported,
};

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ResolverBody {
    default_subset: Arc<str>,
    subsets: BTreeMap<Arc<str>, SubsetBody>,
    redirect: Option<TargetBody>,
    failover: BTreeMap<Arc<str>, FailoverBody>,
    connect_timeout: GoDuration,
    request_timeout: GoDuration,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct SubsetBody {
    filter: Arc<str>,
    only_passing: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TargetBody {
    service: Arc<str>,
    service_subset: Arc<str>,
    datacenter: Arc<str>,
    peer: Arc<str>,
    sameness_group: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct FailoverBody {
    service: Arc<str>,
    service_subset: Arc<str>,
    datacenters: Vec<Arc<str>>,
    targets: Vec<TargetBody>,
    sameness_group: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct SplitterBody {
    splits: Vec<SplitBody>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct SplitBody {
    weight: f64,
    service: Arc<str>,
    service_subset: Arc<str>,
}

/// Consul's validation of a part of a config entry.
pub(crate) trait Check {
    /// Returns the first problem, in Consul's words.
    fn check(&self) -> Result<(), String>;
}

/// Decodes a config entry. That compiles the filters of a resolver and the regular expressions of a router.
pub(crate) fn entry(body: &[u8]) -> Result<ConfigEntry, Failure> {
    let mut fields = NAMES.parse(body)?;
    let missing = "Payload does not contain a kind/Kind key at the top level";
    let kind = text(&mut fields, "Kind")?.ok_or_else(|| Failure::bad_request(missing))?;
    let mut entry = ConfigEntry::default();
    entry.kind = parse_kind(&kind)?;
    let only_name = || entry.kind.only_name().map(str::to_owned);
    let name = text(&mut fields, "Name")?.filter(|name| !name.is_empty());
    entry.name = name.or_else(only_name).unwrap_or_default().into();
    for unset in ["CreateIndex", "ModifyIndex", "Hash"] {
        fields.remove(unset);
    }
    check_nothing_hidden(entry.kind, &fields).map_err(Failure::bad_request)?;
    write_durations(&mut fields)?;
    entry.part = part(entry.kind, &mut fields)?;
    settings::check(entry.kind, &fields)?;
    if entry.kind == ConfigKind::ServiceIntentions {
        entry.intentions = intentions::decode(&entry.name, &mut fields)?;
    }
    entry.text = Value::Object(fields).to_string().into();
    Ok(entry)
}

/// Takes a text out of an object.
fn text(fields: &mut Map<String, Value>, name: &str) -> Result<Option<String>, Failure> {
    match fields.remove(name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(Failure::Decode(format!("{name}: it must be a string"))),
    }
}

/// Writes durations in the form in which clients expect them, as text or as nanoseconds.
fn write_durations(fields: &mut Map<String, Value>) -> Result<(), Failure> {
    for (name, value) in fields {
        let name = name.as_str();
        if NAMES.opaque.contains(&name) {
            continue;
        }
        if TEXT_DURATIONS.contains(&name) {
            *value = duration(name, value.take())?.to_string().into();
        } else if NUMBER_DURATIONS.contains(&name) {
            *value = duration(name, value.take())?.0.into();
        } else {
            write_durations_below(value)?;
        }
    }
    Ok(())
}

fn write_durations_below(value: &mut Value) -> Result<(), Failure> {
    match value {
        Value::Array(elements) => elements.iter_mut().try_for_each(write_durations_below),
        Value::Object(fields) => write_durations(fields),
        _ => Ok(()),
    }
}

fn duration(name: &str, value: Value) -> Result<GoDuration, Failure> {
    serde_json::from_value(value).map_err(|error| Failure::Decode(format!("{name}: {error}")))
}

/// Part of the entry from which discovery chains are compiled.
fn part(kind: ConfigKind, fields: &mut Map<String, Value>) -> Result<ChainPart, Failure> {
    Ok(match kind {
        ConfigKind::ServiceDefaults => {
            let protocol = text(fields, "Protocol")?.unwrap_or_default().to_ascii_lowercase();
            if !protocol.is_empty() {
                fields.insert("Protocol".into(), protocol.clone().into());
            }
            ChainPart::Protocol(protocol.into())
        }
        ConfigKind::ProxyDefaults => {
            let protocol = fields.get("Config").and_then(|config| config.get("protocol"));
            let protocol = protocol.and_then(Value::as_str).unwrap_or_default();
            ChainPart::Protocol(protocol.to_ascii_lowercase().into())
        }
        ConfigKind::ServiceResolver => resolver(FieldNames::read(fields.clone())?)?,
        ConfigKind::ServiceSplitter => splitter(FieldNames::read(fields.clone())?)?,
        ConfigKind::ServiceRouter => route::router(FieldNames::read(fields.clone())?)?,
        ConfigKind::IngressGateway => {
            FieldNames::read::<Gateway>(fields.clone())?.check().map_err(Failure::bad_request)?;
            ChainPart::None
        }
        ConfigKind::JwtProvider => {
            FieldNames::read::<JwtProvider>(fields.clone())?.keys().map_err(Failure::bad_request)?;
            ChainPart::None
        }
        _ => ChainPart::None,
    })
}

fn resolver(body: ResolverBody) -> Result<ChainPart, Failure> {
    for (name, duration) in
        [("ConnectTimeout", body.connect_timeout), ("RequestTimeout", body.request_timeout)]
    {
        if duration < GoDuration(0) {
            return Err(Failure::bad_request(format!("Bad {name} '{duration}', must be >= 0")));
        }
    }
    // Each regular expression follows this word, so they are counted before any is compiled.
    let regexes = body.subsets.values().map(|subset| subset.filter.matches("matches").count());
    if regexes.sum::<usize>() > limits::SUBSET_REGEXES_MAX {
        return Err(Failure::bad_request(format!(
            "The filters of all subsets have the word 'matches' more than {} times",
            limits::SUBSET_REGEXES_MAX
        )));
    }
    let mut resolver = ServiceResolver::default();
    for (name, SubsetBody { filter, only_passing }) in body.subsets {
        if !filter.is_empty() {
            Filter::compile(&filter, &ENDPOINT).map_err(|error| {
                Failure::bad_request(format!("Filter for subset {name:?} is not a valid expression: {error}"))
            })?;
        }
        resolver.subsets.insert(name, SubsetDefinition { filter, only_passing });
    }
    resolver.default_subset = body.default_subset;
    resolver.redirect = body.redirect.map(target).transpose()?;
    for (subset, failover) in body.failover {
        resolver.failover.insert(subset, targets(failover)?);
    }
    resolver.connect_timeout = body.connect_timeout.ttl();
    resolver.request_timeout = body.request_timeout.ttl();
    Ok(ChainPart::Resolver(resolver))
}

fn target(body: TargetBody) -> Result<ServiceTarget, Failure> {
    check_sameness_group(&body.sameness_group)?;
    Ok(ServiceTarget {
        to: ServiceSubset { service: body.service, subset: body.service_subset },
        datacenter: body.datacenter,
        peer: body.peer,
    })
}

fn check_sameness_group(group: &str) -> Result<(), Failure> {
    if group.is_empty() { Ok(()) } else { Err(unsupported::error("sameness groups")) }
}

/// Targets of a failover, which has a list of them, or one service in several data centres.
fn targets(body: FailoverBody) -> Result<Vec<ServiceTarget>, Failure> {
    check_sameness_group(&body.sameness_group)?;
    if !body.targets.is_empty() {
        return body.targets.into_iter().map(target).collect();
    }
    let to = ServiceSubset { service: body.service, subset: body.service_subset };
    let in_datacenter = |datacenter| ServiceTarget { to: to.clone(), datacenter, peer: "".into() };
    if body.datacenters.is_empty() && to != ServiceSubset::default() {
        return Ok(vec![in_datacenter("".into())]);
    }
    Ok(body.datacenters.into_iter().map(in_datacenter).collect())
}

fn splitter(body: SplitterBody) -> Result<ChainPart, Failure> {
    let splits = body.splits.into_iter().map(|split| {
        Ok(ServiceSplit {
            weight: hundredths(split.weight)?,
            to: ServiceSubset { service: split.service, subset: split.service_subset },
        })
    });
    splits.collect::<Result<_, Failure>>().map(ChainPart::Splitter)
}

/// Converts a share in percent to hundredths of a percent.
fn hundredths(percent: f64) -> Result<u32, Failure> {
    let hundredths = (percent * 100.0).round();
    if !(0.0..=10_000.0).contains(&hundredths) {
        return Err(Failure::bad_request(format!("Weight {percent} must be between 0 and 100")));
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
    Ok(hundredths as u32)
}
