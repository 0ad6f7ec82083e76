//! `spine can --who`: everybody who has an access, or can give it.

use serde::Serialize;
use spine_client::proto as v1;
use spine_core::access::{Access, Resource};

use super::rights::{is_public, waiver};
use crate::{
    Connection, Format, Streams,
    exit::Failure,
    print::{self, Row},
};

#[derive(Serialize)]
struct HolderRow {
    kind: String,
    name: String,
    id: String,
    /// Names to which it has the access: `all`, `some` or `none`.
    has: &'static str,
    can_give: bool,
    rule: String,
}

impl From<v1::RightHolder> for HolderRow {
    fn from(v1::RightHolder { kind, id, name, rule, has_all, can_give }: v1::RightHolder) -> Self {
        let has = match (has_all, rule.is_empty()) {
            (true, _) => "all",
            (false, false) => "some",
            (false, true) => "none",
        };
        Self { kind, name, id, has, can_give, rule }
    }
}

impl Row for HolderRow {
    const HEADER: &'static [&'static str] = &["KIND", "NAME", "ID", "HAS", "CAN GIVE", "RULE"];
    const OPTIONAL: &'static [&'static str] = &["RULE", "ID"];

    fn cells(&self) -> Vec<String> {
        let can_give = if self.can_give { "yes" } else { "no" };
        [&self.kind, &self.name, &self.id, self.has, can_give, &self.rule].map(str::to_owned).into()
    }
}

pub(super) async fn run(
    question: v1::ExplainRequest,
    access: Access,
    resource: Resource,
    connection: &Connection,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let client = connection.client(streams).await?;
    let holders = client.governance.who_can(question.clone()).await?;
    let status = client.governance.status().await?;
    let is_public_folder =
        question.is_prefix && resource == Resource::Key && waiver(&status, access, resource).is_none();
    let reason = match waiver(&status, access, resource) {
        None if status.public_discovery() && is_public(&client, question, access, resource).await => {
            Some("public discovery shows this")
        }
        waiver => waiver,
    };
    let everybody = reason.map(|reason| HolderRow {
        kind: "everybody".into(),
        name: "anybody who reaches the cluster".into(),
        id: String::new(),
        has: if is_public_folder { "some" } else { "all" },
        can_give: false,
        rule: reason.into(),
    });
    let mut rows: Vec<_> = holders.into_iter().map(HolderRow::from).collect();
    rows.sort_by(|one, other| (&one.kind, &one.name).cmp(&(&other.kind, &other.name)));
    rows.splice(..0, everybody);
    print::rows(streams, format, &rows)?;
    Ok(writeln!(
        streams.err,
        "note: grants aren't stored, so they appear only as the authority that can sign them"
    )?)
}
