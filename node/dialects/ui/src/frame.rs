//! Frame that all pages share, and the response that `templates/page.html` makes of a page in it.

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use http::{StatusCode, header};
use spine_core::{
    GovernanceStatus, Key, MassFailure,
    access::{Access, Mode, Need, Resource},
};

use crate::{
    diff::DiffLine,
    page::{Block, Input, Line, Page, Piece, in_order, text},
    path::{self, PagePath},
    repair::Repair,
    visit::Visit,
};

/// Entry of the navigation.
struct Section {
    label: &'static str,
    path: PagePath,
    /// Outline as an SVG path in a square of 16 units.
    icon: &'static str,
}

static SECTIONS: [Section; 9] = [
    Section { label: "Overview", path: PagePath::Overview, icon: "M1 8h3l2.5-6 3 12 2.5-6h3" },
    Section { label: "Services", path: PagePath::Services, icon: "M8 1l6 3v8l-6 3-6-3V4zM2 4l6 3 6-3M8 7v8" },
    Section { label: "Nodes", path: PagePath::Nodes, icon: "M2 2h12v5H2zM2 9h12v5H2zM4 4.5h1M4 11.5h1" },
    Section {
        label: "Mesh",
        path: PagePath::Intentions,
        icon: "M1 6h4v4H1zM11 1h4v4h-4zM11 11h4v4h-4zM5 7l6-4M5 9l6 4",
    },
    Section { label: "Keys", path: PagePath::Folder(Key::new()), icon: "M1.5 3h5l1.5 2h6.5v8h-13z" },
    Section { label: "Locks", path: PagePath::Leases, icon: "M3 7h10v7H3zM5 7V5a3 3 0 016 0v2" },
    Section {
        label: "Cluster",
        path: PagePath::Cluster,
        icon: "M6 1h4v4H6zM1 11h4v4H1zM11 11h4v4h-4zM7 5l-4 6M9 5l4 6M5 13h6",
    },
    Section { label: "Access", path: PagePath::Access, icon: "M8 1l6 2v5c0 3-2 6-6 7-4-1-6-4-6-7V3z" },
    Section {
        label: "Events",
        path: PagePath::Events,
        icon: "M8 1.5a6.5 6.5 0 100 13 6.5 6.5 0 000-13zM8 4.5V8l2.5 2",
    },
];

/// Page in its frame.
#[derive(Template)]
#[template(path = "page.html")]
struct Document<'a> {
    page: &'a Page,
    visit: &'a Visit,
    root: String,
    base: String,
    section: PagePath,
    tabs: Vec<(&'static str, PagePath, bool)>,
    warnings: Vec<Line>,
    account: Account,
}

/// Login, as the header shows it.
enum Account {
    /// A credential would make no difference, or the page is the login form.
    Needless,
    /// Address of the login form.
    Anonymous(String),
    /// Name of the credential's holder.
    Named(String),
    /// The same for the credential of `spine ui`, which has no logout.
    Fixed(String),
}

impl Page {
    pub(super) fn respond(&self, visit: &Visit) -> Response {
        let document = Document {
            page: self,
            visit,
            root: visit.root(),
            base: visit.base(),
            section: visit.path.section(),
            tabs: if self.is_login || visit.path.before_form().is_some() {
                Vec::new()
            } else {
                tabs(&visit.path)
            },
            warnings: if self.is_login { Vec::new() } else { warnings(visit) },
            account: account(self, visit),
        };
        match document.render() {
            Ok(text) => (self.code, [(header::CACHE_CONTROL, "no-store")], Html(text)).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

impl Document<'_> {
    fn is_in(&self, section: &Section) -> bool {
        section.path == self.section
    }

    fn is_live(&self) -> bool {
        let is_readable = matches!(self.page.code, StatusCode::OK | StatusCode::NOT_FOUND);
        // A search reads the names of all keys, which is too much to repeat with each change.
        is_readable
            && self.page.form.is_none()
            && !matches!(self.visit.path, PagePath::Repair(_))
            && !matches!(self.section, PagePath::Search | PagePath::Unknown)
    }

    /// Section whose changes update the page. A service's timeline has the same kinds as the overview.
    fn followed(&self) -> &PagePath {
        match &self.visit.path {
            PagePath::Service(_) => &PagePath::Overview,
            linked @ (PagePath::LinkedServices(_) | PagePath::LinkedService(..)) => linked,
            _ => &self.section,
        }
    }

    /// Text in the search field of the header.
    fn searched(&self) -> &str {
        if self.section == PagePath::Search { self.visit.field("q") } else { "" }
    }

    /// Blocks that stand together, with their class in `style.css`.
    fn cards(&self) -> Vec<(&'static str, &[Block])> {
        let is_bare =
            |block: &Block| matches!(block, Block::Notice(_) | Block::Verdict(_) | Block::Figures(_));
        let is_heading = |block: &Block| matches!(block, Block::Heading(_) | Block::HalfHeading(_));
        let cards =
            self.page.blocks.chunk_by(|before, next| !is_bare(before) && !is_bare(next) && !is_heading(next));
        let class = |first: &Block| match first {
            Block::HalfHeading(_) => "card half",
            _ if is_bare(first) => "bare",
            _ => "card",
        };
        cards.map(|blocks| (class(&blocks[0]), blocks)).collect()
    }
}

fn account(page: &Page, visit: &Visit) -> Account {
    let is_open = visit.ask(&GovernanceStatus).is_ok_and(|status| status.settings.mode == Mode::Open);
    if visit.view.context().credential.is_some() {
        let name = visit.view.sender_name().unwrap_or_else(|| "invalid credential".to_owned());
        if visit.can_log_in() { Account::Named(name) } else { Account::Fixed(name) }
    } else if is_open || page.is_login || !visit.can_log_in() {
        Account::Needless
    } else {
        Account::Anonymous(format!("login?next={}", path::encode(visit.filtered_address())))
    }
}

/// Label and address of the pages beside this one, and whether each is this one.
fn tabs(path: &PagePath) -> Vec<(&'static str, PagePath, bool)> {
    let tabs = match path.section() {
        PagePath::Intentions => vec![("Intentions", PagePath::Intentions), ("Proxies", PagePath::Proxies)],
        PagePath::Access => vec![
            ("Credentials", PagePath::Access),
            ("Teams", PagePath::Teams),
            ("Policies", PagePath::Policies),
            ("Secrets", PagePath::Secrets),
            ("Check a right", PagePath::AccessCheck),
        ],
        _ => Vec::new(),
    };
    let current = match path {
        PagePath::Policy(_) => &PagePath::Policies,
        PagePath::Team(_) => &PagePath::Teams,
        _ => path,
    };
    tabs.into_iter().map(|(label, tab)| (label, tab.clone(), tab == *current)).collect()
}

/// Problems of the cluster that every page shows.
fn warnings(visit: &Visit) -> Vec<Line> {
    let mut warnings = Vec::new();
    // A refusal would be counted and logged with each update of each page.
    if visit.path != PagePath::Repair(Repair::ReleaseHold)
        && visit.view.would_allow(&Need::unnamed(Access::Read, Resource::Operator))
        && let Some(hold) = visit.ask(&MassFailure).ok().and_then(|failure| failure.hold)
    {
        let held =
            format!("A mass failure is held: {} failed instances may be shown as passing.", hold.suspects);
        warnings.push(
            [text(held)].into_iter().chain(Repair::ReleaseHold.offer(visit, "Release the hold…")).collect(),
        );
    }
    warnings
}
