//! Repairs: the changes that a page offers beside a problem. Each shows its effect before it is made.
//!
//! ```text
//!  GET:   newest view ─────► plan ──► effect, warnings, equal command, form
//!  POST:  consistent view ─► plan ──► the one that the form has shown? ──► guarded write
//!                                          └─ no: show this plan instead
//! ```
//!
//! The server keeps nothing between the two. The form has a hash of the input, and one of the row's index and the
//! warnings. These protect the visitor from a surprise. They give no right: the leader authorizes each write.

mod credential;
mod drain;
mod hold;
mod intention;
mod managed;
mod split;
mod write;

use std::fmt;

use bytes::Bytes;
use http::StatusCode;
use spine_core::{
    ConfigKind, InstanceId, InstanceKey, NodeName, ServiceName,
    access::{Access, Need, Resource},
    codec::content_hash,
    stored::ConfigKey,
};
use spine_registry::Error;

use self::write::Write;
pub(super) use self::{credential::known_grants, managed::warning as managed_warning, split::served_shares};
use crate::{
    page::{Block, Field, Form, Line, Page, Piece, button},
    path::{self, PagePath},
    visit::Visit,
};

/// Kind of a repair, with its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    Drain(Drained),
    EndDrain(Drained),
    Split(ServiceName),
    /// Intention for one caller of this service.
    Intention(ServiceName),
    ReleaseHold,
    /// By its accessor ID.
    RevokeToken(String),
    /// By the ID of its last block.
    RevokeGrant(Bytes),
}

/// Subject of a maintenance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Drained {
    Node(NodeName),
    Instance(ServiceName, InstanceKey),
}

/// Repair as it would be made on one view.
struct Plan {
    /// Fields on which the effect depends.
    input: Vec<Field>,
    /// The change, or the reason why this input or this state has none.
    change: Result<Change, String>,
}

/// Write with all that the visitor learns of it beforehand.
struct Change {
    effect: Vec<Line>,
    /// Harm that it may do. They have no numbers that change by themselves, because each new one is asked again.
    warnings: Vec<String>,
    /// Line for a shell that does the same.
    command: String,
    /// Number that changes with the row, such as its index.
    version: u64,
    /// Field that doesn't change the effect.
    remark: Option<Field>,
    button: &'static str,
    write: Write,
}

impl Repair {
    /// Button for a visitor who may make this repair.
    pub(super) fn offer(self, visit: &Visit, label: &str) -> Option<Piece> {
        self.offer_with(visit, label, &[])
    }

    /// Like [`offer`](Self::offer), with values for the fields of its form.
    pub(super) fn offer_with(self, visit: &Visit, label: &str, input: &[(&str, &str)]) -> Option<Piece> {
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(input).finish();
        let mark = if query.is_empty() { "" } else { "?" };
        let is_allowed = visit.view.allows_protected(&self.need()) || self.is_members(visit);
        is_allowed.then(|| button(label, format!("{}{mark}{query}", PagePath::Repair(self))))
    }

    /// Page with the effect, and the form that confirms it.
    pub(super) fn preview(&self, visit: &Visit) -> Result<Page, Error> {
        Ok(self.page(self.plan(visit)?))
    }

    /// Makes the repair if its effect is the one that the form has shown. Otherwise returns the page to show instead.
    pub(super) async fn confirm(&self, visit: &Visit) -> Result<Option<Page>, Error> {
        let (plan, visit) = self.current_plan(visit).await?;
        let is_same_input = plan.input_hash() == visit.field("input");
        let written = match &plan.change {
            Err(_) => return Ok(Some(Page { code: StatusCode::UNPROCESSABLE_ENTITY, ..self.page(plan) })),
            Ok(_) if !is_same_input => {
                let text = "Nothing is changed yet. Confirm the effect below.";
                return Ok(Some(self.page(plan).with_notice(StatusCode::OK, text)));
            }
            Ok(change) if change.state_hash() != visit.field("state") => Ok(false),
            Ok(change) => change.write.run(&visit).await,
        };
        Ok(match written {
            Ok(true) => None,
            Ok(false) => {
                let text =
                    "This has changed since you looked at it. Nothing was written: look at the effect again.";
                Some(self.page(self.current_plan(&visit).await?.0).with_notice(StatusCode::CONFLICT, text))
            }
            Err(error) => Some(self.page(plan).with_error(&error)),
        })
    }

    /// Page that shows the subject. The visitor gets there after the repair.
    pub(super) fn origin(&self) -> PagePath {
        match self {
            Self::Drain(Drained::Node(name)) | Self::EndDrain(Drained::Node(name)) => {
                PagePath::Node(name.clone())
            }
            Self::Drain(Drained::Instance(name, _))
            | Self::EndDrain(Drained::Instance(name, _))
            | Self::Split(name) => PagePath::Service(name.clone()),
            Self::Intention(_) => PagePath::Intentions,
            Self::ReleaseHold => PagePath::Overview,
            Self::RevokeToken(_) | Self::RevokeGrant(_) => PagePath::Access,
        }
    }

    /// Parses the parts of an address behind `repair/`.
    pub(super) fn parse(parts: &[&str]) -> Option<Self> {
        let decoded = parts.iter().map(|part| String::from_utf8(path::decode(part)).ok());
        let parts = decoded.collect::<Option<Vec<_>>>()?;
        let drained = |names: &[String]| match names {
            [node] => NodeName::parse(node).ok().map(Drained::Node),
            [node, service, id] => {
                let key = InstanceKey { node: NodeName::parse(node).ok()?, id: InstanceId::parse(id).ok()? };
                Some(Drained::Instance(ServiceName::parse(service).ok()?, key))
            }
            _ => None,
        };
        let (kind, names) = parts.split_first()?;
        match (kind.as_str(), names) {
            ("drain", _) => drained(names).map(Self::Drain),
            ("end-maintenance", _) => drained(names).map(Self::EndDrain),
            ("split", [name]) => ServiceName::parse(name).ok().map(Self::Split),
            ("intention", [name]) => ServiceName::parse(name).ok().map(Self::Intention),
            ("release-hold", []) => Some(Self::ReleaseHold),
            ("revoke-token", [accessor]) => Some(Self::RevokeToken(accessor.clone())),
            ("revoke-grant", [id]) => hex::decode(id).ok().map(|id| Self::RevokeGrant(id.into())),
            _ => None,
        }
    }

    fn need(&self) -> Need {
        match self {
            Self::Drain(subject) | Self::EndDrain(subject) => match subject {
                Drained::Node(name) => Need::named(Access::Write, Resource::Node, name.as_str()),
                Drained::Instance(name, _) => Need::named(Access::Write, Resource::Service, name.as_str()),
            },
            Self::Split(name) => ConfigKey::new(ConfigKind::ServiceSplitter, name.as_str()).write_need(),
            Self::Intention(name) => {
                ConfigKey::new(ConfigKind::ServiceIntentions, name.as_str()).write_need()
            }
            Self::ReleaseHold => Need::unnamed(Access::Write, Resource::Operator),
            Self::RevokeToken(_) | Self::RevokeGrant(_) => Need::unnamed(Access::Write, Resource::Governance),
        }
    }

    /// True if the visitor may make this repair as a member of a team. It sees no other tokens than its teams'.
    fn is_members(&self, visit: &Visit) -> bool {
        matches!(self, Self::RevokeToken(_))
            && visit.view.is_member()
            && !visit.view.allows_protected(&Need::unnamed(Access::Read, Resource::Governance))
    }

    fn plan(&self, visit: &Visit) -> Result<Plan, Error> {
        if !self.is_members(visit) {
            visit.view.require(self.need())?;
        }
        let mut plan = match self {
            Self::Drain(subject) => drain::begin(visit, subject),
            Self::EndDrain(subject) => drain::end(visit, subject),
            Self::Split(name) => split::plan(visit, name),
            Self::Intention(name) => intention::plan(visit, name),
            Self::ReleaseHold => hold::plan(visit),
            Self::RevokeToken(accessor) => credential::token(visit, accessor),
            Self::RevokeGrant(id) => credential::grant(visit, id),
        }?;
        if let Ok(change) = &mut plan.change {
            let commands = Vec::from_iter(change.write.command());
            let effects = spine_registry::effects::of(&visit.view, &visit.status.datacenter, commands)?;
            // They may begin with a name, which keeps its spelling.
            change.warnings.splice(..0, effects.iter().map(|effect| format!("Warning: {effect}.")));
        }
        Ok(plan)
    }

    /// Plans on a state that has all acknowledged writes, which this server may not have applied yet.
    async fn current_plan(&self, visit: &Visit) -> Result<(Plan, Visit), Error> {
        let repair = self.clone();
        visit.consistent().await?.in_turn(move |visit| Ok((repair.plan(&visit)?, visit))).await?
    }

    fn page(&self, plan: Plan) -> Page {
        let mut page = Page::new(match self {
            Self::Drain(subject) => format!("Drain {subject}"),
            Self::EndDrain(subject) => format!("End the maintenance of {subject}"),
            Self::Split(name) => format!("Change the split of {name}"),
            Self::Intention(name) => format!("Allow or deny a caller of {name}"),
            Self::ReleaseHold => "Release the hold".to_owned(),
            Self::RevokeToken(_) => "Revoke a token".to_owned(),
            Self::RevokeGrant(_) => "Revoke a grant".to_owned(),
        });
        let input_hash = plan.input_hash();
        let Plan { input: mut fields, change } = plan;
        match change {
            Ok(change) => {
                fields.extend([
                    Field::hidden("input", input_hash),
                    Field::hidden("state", change.state_hash()),
                ]);
                fields.extend(change.remark);
                page.blocks.extend(change.warnings.into_iter().map(Block::Notice));
                page.heading("Effect");
                page.blocks.extend(change.effect.into_iter().map(Block::Paragraph));
                page.heading("The same on the command line");
                page.blocks.push(Block::Verbatim(change.command));
                page.form = Some(Form { fields, button: change.button });
            }
            Err(reason) => {
                page.blocks.push(Block::Notice(reason));
                page.actions.extend(fields.is_empty().then(|| button("Back", self.origin())));
                page.form = (!fields.is_empty()).then_some(Form { fields, button: "Show the effect" });
            }
        }
        page
    }
}

impl Plan {
    fn impossible(reason: impl fmt::Display) -> Self {
        Self { input: Vec::new(), change: Err(reason.to_string()) }
    }

    fn input_hash(&self) -> String {
        content_hash(&self.input.iter().map(|field| &field.value).collect::<Vec<_>>()).to_string()
    }
}

impl From<Change> for Plan {
    fn from(change: Change) -> Self {
        Self { input: Vec::new(), change: Ok(change) }
    }
}

impl Change {
    fn state_hash(&self) -> String {
        content_hash(&(self.version, &self.warnings)).to_string()
    }
}

/// Formats the part of the address behind `repair/`.
impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |subject: &Drained| match subject {
            Drained::Node(name) => path::encode(name.as_str()),
            Drained::Instance(name, key) => {
                [key.node.as_str(), name.as_str(), key.id.as_str()].map(path::encode).join("/")
            }
        };
        match self {
            Self::Drain(subject) => write!(f, "drain/{}", names(subject)),
            Self::EndDrain(subject) => write!(f, "end-maintenance/{}", names(subject)),
            Self::Split(name) => write!(f, "split/{}", path::encode(name.as_str())),
            Self::Intention(name) => write!(f, "intention/{}", path::encode(name.as_str())),
            Self::ReleaseHold => write!(f, "release-hold"),
            Self::RevokeToken(accessor) => write!(f, "revoke-token/{}", path::encode(accessor)),
            Self::RevokeGrant(id) => write!(f, "revoke-grant/{}", hex::encode(id)),
        }
    }
}

impl fmt::Display for Drained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => write!(f, "the node {name}"),
            Self::Instance(_, key) => write!(f, "{} on {}", key.id, key.node),
        }
    }
}
