//! Syntax of the renewals of hosts that time rows.

use std::{collections::BTreeMap, error::Error};

use goldenscript::ArgumentConsumer;
use spine_core::{
    CheckId, CheckKey, HostTiming, InstanceId, Query, State, Time, TimedRows, Ttl, catalog::HostRowId,
};

use super::{
    CommandOutput,
    parse::{node, ttl},
};

/// `host_timing NODE [timed=ROWS] [missed=ROWS] [window=15s] [seen=TIME] [lease=ID] [output=TEXT]`. Rows are
/// separated by commas, and each is `ROW:AGE`.
pub(crate) fn command(args: &mut ArgumentConsumer<'_>) -> Result<HostTiming, Box<dyn Error>> {
    Ok(HostTiming {
        output: args.take_key("output").unwrap_or_default().into(),
        window: ttl(args.take_key("window").unwrap_or("15s"))?,
        timed: ages(args.take_key("timed"))?,
        missed: ages(args.take_key("missed"))?,
        seen: args.take_key("seen").map(str::parse).transpose()?.map(Time),
        lease: CheckKey {
            id: CheckId::parse(args.take_key("lease").unwrap_or("serfHealth"))?,
            node: node(args)?,
        },
    })
}

/// `timed NODE ROW…`: the stamp, and the TTL of each row whose repeats the agent may answer.
pub(crate) fn ask(state: &State, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
    let node = node(args)?;
    let rows = std::iter::from_fn(|| args.next_pos()).map(row).collect::<Result<_, _>>()?;
    let view = TimedRows { node, rows }.ask(state).value;
    let shown = view.rows.iter().map(|(row, timed)| {
        let ttl = timed.ttl.map_or("stays".into(), |ttl| ttl.to_string());
        match row {
            HostRowId::Instance(id) => format!("@{id}={ttl}"),
            HostRowId::Check(id) => format!("{id}={ttl}"),
        }
    });
    let stamp = view.stamp.map_or("none".into(), |stamp| stamp.0.to_string());
    Ok(format!("stamp {stamp} [{}]", shown.collect::<Vec<_>>().join(" ")))
}

fn ages(list: Option<&str>) -> Result<BTreeMap<HostRowId, Ttl>, Box<dyn Error>> {
    let rows = list.unwrap_or_default().split_terminator(',');
    rows.map(|text| {
        let (id, age) = text.rsplit_once(':').ok_or("a row has an age")?;
        Ok((row(id)?, ttl(age)?))
    })
    .collect()
}

/// `CHECK` or `@INSTANCE`.
fn row(text: &str) -> Result<HostRowId, Box<dyn Error>> {
    Ok(match text.strip_prefix('@') {
        Some(id) => HostRowId::Instance(InstanceId::parse(id)?),
        None => HostRowId::Check(CheckId::parse(text)?),
    })
}
