//! Proxies, intentions and the CA in scripts.

use std::{error::Error, sync::Arc};

use goldenscript::ArgumentConsumer;
use spine_core::{
    Command, IntentionsFor, MeshCa, MeshEndpoints, PlanSidecar, Query, Rejection, Scope, SidecarChanges,
    SidecarSource, State,
    mesh::{CaUpdate, Intention, Proxy, RootRotation, RotatedRoot, Upstream},
};

use super::{
    config_entry::words,
    parse::{instance, pos, registration, root, service, ttl},
    show,
};

type Parsed<T> = Result<T, Box<dyn Error>>;

/// `leaf-ttl D`, `rotate ID replaces=ID`, or `retire`.
pub(super) fn ca_update(args: &mut ArgumentConsumer<'_>) -> Parsed<CaUpdate> {
    Ok(match pos(args)? {
        "leaf-ttl" => CaUpdate::SetLeafTtl(ttl(pos(args)?)?),
        "retire" => CaUpdate::RetireOldRoots,
        "rotate" => {
            let (root, mut link) = (root(args)?, RotatedRoot::default());
            link.name = root.id.clone();
            link.replaced = args.take_key("replaces").unwrap_or_default().into();
            link.cross_certificate_pem = format!("{}-by-{}", root.id, link.replaced).into();
            CaUpdate::Rotate(Box::new(RootRotation { root, link }))
        }
        other => return Err(format!("no change {other:?}").into()),
    })
}

/// `proxy=SERVICE [sidecar-of=ID] [local=ADDRESS] [upstreams=SERVICE:PORT,…]`
pub(super) fn proxy(args: &mut ArgumentConsumer<'_>) -> Parsed<Option<Arc<Proxy>>> {
    let Some(destination) = args.take_key("proxy") else {
        return Ok(None);
    };
    let mut proxy = Proxy::default();
    proxy.destination = destination.into();
    proxy.destination_id = args.take_key("sidecar-of").unwrap_or_default().into();
    proxy.ends_with_instance = !proxy.destination_id.is_empty();
    proxy.local_address = args.take_key("local").unwrap_or_default().into();
    proxy.upstreams = upstreams(args)?;
    Ok(Some(proxy.into()))
}

fn upstreams(args: &mut ArgumentConsumer<'_>) -> Parsed<Vec<Upstream>> {
    let upstream = |text: &str| {
        let (service, port) = text.split_once(':').ok_or("SERVICE:PORT")?;
        let mut upstream = Upstream::default();
        (upstream.service, upstream.bind_port) = (service.into(), port.parse()?);
        Ok(upstream)
    };
    words(args, "upstreams").map(upstream).collect()
}

/// `[allow=SOURCE,…] [deny=SOURCE,…]`
pub(super) fn intentions(args: &mut ArgumentConsumer<'_>) -> Vec<Intention> {
    let mut intentions = Vec::new();
    for (key, allows) in [("allow", true), ("deny", false)] {
        for source in words(args, key) {
            let mut intention = Intention::default();
            (intention.source, intention.allows) = (source.into(), allows);
            intentions.push(intention);
        }
    }
    intentions
}

/// `NODE/ID [port=N] [metrics=N] [upstreams=…]`, or `NODE/ID defined REGISTRATION`.
pub(super) fn plan(state: &State, args: &mut ArgumentConsumer<'_>) -> Parsed<Result<Command, Rejection>> {
    let instance = instance(args)?;
    let source = if args.next_pos() == Some("defined") {
        SidecarSource::Instance(registration(args)?.into())
    } else {
        SidecarSource::Itself(SidecarChanges {
            port: args.take_key("port").unwrap_or("0").parse()?,
            metrics_port: args.take_key("metrics").unwrap_or("0").parse()?,
            upstreams: upstreams(args)?,
        })
    };
    let plan = PlanSidecar { instance, scope: Scope::Servers, source };
    Ok(plan.ask(state).value.map(|plan| plan.into_command(state.rules())))
}

/// Answers `mesh SERVICE`, `callers SERVICE` and `trusted`. Returns `None` for other questions.
pub(super) fn ask(state: &State, question: &str, args: &mut ArgumentConsumer<'_>) -> Parsed<Option<String>> {
    Ok(Some(match question {
        "mesh" => show::answer(&MeshEndpoints(service(args)?).ask(state), |all| {
            show::lines(all, |row| {
                let proxy = row.instance.details.proxy.clone().unwrap_or_default();
                let (meta, upstreams) = (&row.instance.service.meta, proxy.upstreams.len());
                format!("{} {meta:?} local={} upstreams={upstreams}", show::endpoint(row), proxy.local_port)
            })
        }),
        "callers" => {
            let callers = IntentionsFor(pos(args)?.into()).ask(state).value;
            format!("{:?} others={}", callers.named, callers.others)
        }
        "trusted" => show::answer(&MeshCa.ask(state), |ca| {
            let roots = show::lines(&ca.roots, |view| match ca.trusted_for.get(&view.root.id) {
                Some(time) => format!("{} for {time}", view.root.id),
                None => format!("{} active={}", view.root.id, view.active),
            });
            let chain: Vec<_> = ca.intermediates().collect();
            format!("leaves of {} with {chain:?}\n{roots}", ca.leaf_ttl)
        }),
        _ => return Ok(None),
    }))
}
