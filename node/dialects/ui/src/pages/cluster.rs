//! Page of the servers, and the transfer of leadership.

use spine_core::{
    MemberStatus, MemberView, Members, NodeName, Status,
    access::{Access, Need, Resource},
};
use spine_registry::{overview, registry::ServersReport};

use super::{
    PageResult,
    parts::{below, capitalized, node_link, size},
};
use crate::{
    page::{Block, Form, Page, Piece, Verdict, cells, code, link, quiet, text},
    path::PagePath,
    visit::Visit,
};

/// Shows the servers. `report` is `None` if the leader didn't answer.
pub(super) fn overview(visit: &Visit, report: Option<&ServersReport>) -> PageResult {
    visit.view.require(Need::unnamed(Access::Read, Resource::Operator))?;
    let mut page = Page::new("Cluster");
    let status = &visit.status;
    let [cluster, restart] = overview::cluster(&visit.view, status, report);
    page.blocks.push(Block::Verdict(Verdict {
        status: cluster.status.map(Into::into),
        headline: capitalized(&cluster.text),
        detail: text(format!("{}.", capitalized(&restart.text))).into(),
    }));
    // A leader that has lost its majority still answers, and calls itself the leader.
    let leader = status.leader.as_ref().filter(|_| cluster.status != Some(Status::Critical));
    page.heading("Servers");
    add_servers(
        &mut page,
        visit,
        &visit.ask(&Members)?,
        report.unwrap_or(&ServersReport::default()),
        leader.is_some(),
    );
    page.half_heading("Replicated state");
    page.facts([
        (
            "Leader",
            leader
                .map_or_else(
                    || Piece::Health(Status::Critical, "none with a healthy majority".into()),
                    node_link,
                )
                .into(),
        ),
        ("Term", text(status.term).into()),
        (
            "Size",
            text(format!("{}, of a quota of {}", size(status.state_bytes), size(status.state_quota))).into(),
        ),
        ("Feature level", text(status.rules).into()),
        ("Cluster ID", code(&status.cluster_id).into()),
    ]);
    page.half_heading("This server");
    let disk = visit.site.host.as_ref().and_then(|host| host.disk_space());
    page.facts([
        ("Name", text(&status.name).into()),
        (
            "Log",
            text(format!(
                "{} written, {} committed, {} applied",
                status.last_log, status.committed, status.applied
            ))
            .into(),
        ),
        ("Disk", disk.map(|(free, total)| text(format!("{} free of {}", size(free), size(total)))).into()),
    ]);
    Ok(page)
}

fn add_servers(
    page: &mut Page,
    visit: &Visit,
    members: &[MemberView],
    report: &ServersReport,
    has_leader: bool,
) {
    let newest = report.servers.iter().filter_map(|server| server.last_log).max().unwrap_or(0);
    let has_peer_port = visit.site.host.as_ref().is_none_or(|host| host.has_peer_port());
    let columns = ["State", "Server", "Role", "Address", "Release", "Log", "Lag", "Last contact", "Action"];
    page.table(visit, "servers", columns, members, |MemberView { member, liveness, .. }| {
        let reported = report.servers.iter().find(|server| server.id == member.id);
        let (status, state) = match reported {
            _ if liveness.status == MemberStatus::Failed => (Status::Critical, "lost"),
            Some(server) if server.healthy => (Status::Passing, "healthy"),
            Some(_) => (Status::Warning, "behind"),
            None => (Status::Warning, "unknown"),
        };
        let role = reported.map(|server| match (server.leads, server.votes) {
            (_, true) if !has_leader => "voter",
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        });
        let position = reported.and_then(|server| server.last_log);
        let contact = reported.filter(|server| !server.leads).and_then(|server| server.last_contact);
        let may_lead = role == Some("follower") && status == Status::Passing;
        cells![
            Piece::Health(status, state.into()),
            node_link(&member.name),
            role.map(text),
            if has_peer_port || member.name != visit.status.name {
                code(&member.peer_address)
            } else {
                quiet("no peer port")
            },
            text(&member.version),
            position.map(text),
            position.map(|position| text(newest - position)),
            contact.map(|ago| quiet(format!("{} ago", spine_core::span(ago)))),
            may_lead.then(|| link("Make leader…", PagePath::Transfer(member.name.clone()))),
        ]
    });
}

pub(super) fn transfer(server: &NodeName) -> Page {
    let mut page = below("Cluster", &PagePath::Cluster, format!("Make {server} the leader"));
    page.paragraph(text("Writes wait for a moment while the leadership is transferred."));
    Page { form: Some(Form { fields: Vec::new(), button: "Transfer leadership" }), ..page }
}
