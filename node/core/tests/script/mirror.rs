//! Syntax of the mirror's requests, and the output of its record.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use spine_core::{
    Index, LeaseId, MirrorView, Revision, SafeguardsView,
    mirror::{Cutover, MirrorStart, MirrorUpdate, OldPosition, Safeguard, Side, Subject},
};

use super::parse::pos;

/// Parses `start PREFIX…`, `copy OPERATION…`, `report`, `begin PREFIX`, `force PREFIX`, `finish PREFIX`,
/// `end`, `remember SUBJECT`, `confirm SUBJECT PLAN`, `skip-index NUMBER` or `skip-revision NUMBER`. The lease
/// is 1 unless `by` names another one.
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Result<MirrorUpdate, Box<dyn Error>> {
    let lease = LeaseId(args.take_key("by").unwrap_or("1").parse()?);
    let notes = args.take_key("note").map(Into::into).into_iter().collect();
    let is_good = args.take_key("good") != Some("no");
    Ok(match pos(args)? {
        "start" => MirrorUpdate::Start(MirrorStart {
            lease,
            origin: args.take_key("origin").unwrap_or("consul").into(),
            overwrite: args.take_key("overwrite") == Some("yes"),
            prefixes: std::iter::from_fn(|| Some(args.next_pos()?.to_owned().into())).collect(),
        }),
        "copy" => MirrorUpdate::Copy { lease, txn: super::txn::txn(args)? },
        "report" => MirrorUpdate::Report { lease, is_synced: is_good, notes },
        "begin" => MirrorUpdate::BeginCutover(cutover(args)?),
        "finish" => MirrorUpdate::FinishCutover { lease, cutover: cutover(args)?, is_equal: is_good, notes },
        "end" => MirrorUpdate::End,
        "force" => MirrorUpdate::ForceCutover(cutover(args)?),
        "remember" => MirrorUpdate::Remember {
            lease,
            subject: subject(pos(args)?),
            safeguard: Safeguard {
                memory: args.take_key("memory").unwrap_or_default().to_owned().into(),
                plan: args.take_key("plan").map(Into::into),
                summary: args.take_key("summary").unwrap_or_default().into(),
            },
        },
        "confirm" => MirrorUpdate::Confirm { subject: subject(pos(args)?), plan: pos(args)?.into() },
        "skip-index" => {
            MirrorUpdate::Skip { lease, position: OldPosition::Index(Index(pos(args)?.parse()?)) }
        }
        "skip-revision" => {
            MirrorUpdate::Skip { lease, position: OldPosition::Revision(Revision(pos(args)?.parse()?)) }
        }
        other => return Err(format!("a mirror has no request {other:?}").into()),
    })
}

fn subject(word: &str) -> Subject {
    match word {
        "cluster" => Subject::Cluster,
        "catalog" => Subject::Catalog,
        prefix => Subject::Keys(prefix.to_owned().into()),
    }
}

fn cutover(args: &mut ArgumentConsumer<'_>) -> Result<Cutover, Box<dyn Error>> {
    Ok(Cutover {
        prefix: pos(args)?.to_owned().into(),
        to: if args.take_key("to") == Some("old") { Side::Old } else { Side::Spine },
    })
}

pub(super) fn show(MirrorView { mirror, is_running }: &MirrorView) -> String {
    let synced = mirror.synced.map(|at| at.0);
    format!("running={is_running} synced={synced:?} notes={:?} {:?}", mirror.notes, mirror.ownership)
}

pub(super) fn show_safeguards(view: &SafeguardsView) -> String {
    format!("{:?}", view.safeguards)
}
