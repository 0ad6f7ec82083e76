//! Content of a page, without markup, and the response that `templates/page.html` makes of it.

use std::fmt::Display;

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use http::{StatusCode, header};
use spine_core::{GovernanceStatus, MassFailure, Rejection, Status, access::Mode};
use spine_registry::Error;

use super::{
    path::{self, PagePath, SECTIONS},
    visit::Visit,
};
use crate::limits;

/// Content of a page.
#[derive(Default)]
pub(super) struct Page {
    pub(super) code: StatusCode,
    pub(super) title: String,
    /// Links to the pages above this one.
    pub(super) trail: Vec<Piece>,
    /// Form beside the title, which selects what the blocks show.
    pub(super) search: Option<Form>,
    pub(super) blocks: Vec<Block>,
    /// Form below the blocks. A page with one isn't updated, so the form concerns what its user has seen.
    pub(super) form: Option<Form>,
}

/// Part of a page that takes its whole width.
pub(super) enum Block {
    Heading(&'static str),
    Paragraph(Line),
    /// Problem that the reader must notice.
    Notice(String),
    /// Text whose spaces and line ends are kept.
    Verbatim(String),
    Facts(Vec<(String, Line)>),
    Table(Table),
}

pub(super) struct Table {
    name: &'static str,
    columns: Vec<&'static str>,
    rows: Vec<Vec<Line>>,
}

/// Content of a paragraph or a cell.
#[derive(Default)]
pub(super) struct Line(pub(super) Vec<Piece>);

/// Text with its role.
pub(super) enum Piece {
    /// Text with the name of its class in `style.css`.
    Text(&'static str, String),
    /// Text, and an address behind the datacenter.
    Link(String, String),
    /// Text with the colour and the symbol of a status.
    Health(Status, String),
}

pub(super) struct Form {
    pub(super) fields: Vec<Field>,
    pub(super) button: &'static str,
}

pub(super) struct Field {
    name: &'static str,
    label: &'static str,
    input: Input,
    value: String,
}

pub(super) enum Input {
    /// Element `input` of this type.
    Typed(&'static str),
    Hidden,
    Lines,
    Choice(Vec<&'static str>),
}

impl Page {
    pub(super) fn new(title: impl Display) -> Self {
        Self { title: title.to_string(), ..Self::default() }
    }

    pub(super) fn problem(code: StatusCode, text: impl Display) -> Self {
        Self::new(code.canonical_reason().unwrap_or("Error")).with_notice(code, text)
    }

    /// Puts a problem at the top of the page.
    pub(super) fn with_notice(mut self, code: StatusCode, text: impl Display) -> Self {
        self.blocks.insert(0, Block::Notice(text.to_string()));
        Self { code, ..self }
    }

    /// Puts an error at the top of the page, with what to do about it.
    pub(super) fn with_error(self, error: &Error) -> Self {
        let (code, remedy) = match error {
            Error::Refused(Rejection::Forbidden(_)) => {
                (StatusCode::FORBIDDEN, "log in with a credential that allows this")
            }
            Error::Refused(rejection) => (StatusCode::BAD_REQUEST, rejection.row().remedy),
            Error::Unknown(_) => {
                (StatusCode::INTERNAL_SERVER_ERROR, "look whether it took effect before you try again")
            }
            Error::NoLeader | Error::Deadline(_) | Error::Overloaded { .. } | Error::ShuttingDown => {
                (StatusCode::SERVICE_UNAVAILABLE, "try again")
            }
            Error::Unsupported(_) | Error::NoMember(_) | Error::Unsafe(_) | Error::NoSealKey(_) => {
                (StatusCode::CONFLICT, "nothing was changed")
            }
        };
        self.with_notice(code, format!("Error: {error}; {remedy}."))
    }

    pub(super) fn heading(&mut self, text: &'static str) {
        self.blocks.push(Block::Heading(text));
    }

    pub(super) fn paragraph(&mut self, line: impl Into<Line>) {
        self.blocks.push(Block::Paragraph(line.into()));
    }

    /// Adds names with their values. Empty values are left out.
    pub(super) fn facts<const N: usize>(&mut self, facts: [(&str, Line); N]) {
        let facts = facts.into_iter().filter(|(_, value)| !value.0.is_empty());
        self.blocks.push(Block::Facts(facts.map(|(name, value)| (name.to_owned(), value)).collect()));
    }

    /// Adds one page of a list, with links to its neighbours. `name` is also the parameter with the number of
    /// the page.
    pub(super) fn table<T, const N: usize>(
        &mut self,
        visit: &Visit,
        name: &'static str,
        columns: [&'static str; N],
        items: &[T],
        row: impl Fn(&T) -> [Line; N],
    ) {
        let shown = shown_rows(visit, name, items);
        if shown.is_empty() {
            return self.paragraph(quiet(format!("No {name}.")));
        }
        let rows = shown.iter().map(|item| row(item).into()).collect();
        self.blocks.push(Block::Table(Table { name, columns: columns.into(), rows }));
        let pages = items.len().div_ceil(limits::UI_ROWS_MAX);
        if pages > 1 {
            self.pager(visit, name, page_number(visit, name, items.len()), pages);
        }
    }

    fn pager(&mut self, visit: &Visit, name: &str, number: usize, pages: usize) {
        let neighbours = [("Previous", number - 1), ("Next", number + 1)].into_iter();
        let links = neighbours.filter(|(_, to)| (1..=pages).contains(to));
        let links = links.map(|(label, to)| link(label, visit.with_field(name, to)));
        self.paragraph(
            [quiet(format!("Page {number} of {pages}"))].into_iter().chain(links).collect::<Line>(),
        );
    }

    pub(super) fn respond(&self, visit: &Visit) -> Response {
        let is_open = visit.ask(&GovernanceStatus).is_ok_and(|status| status.settings.mode == Mode::Open);
        let is_logged_in = visit.view.context().credential.is_some();
        let document = Document {
            page: self,
            visit,
            base: visit.base(),
            section: visit.path.section(),
            warnings: warnings(visit),
            is_logged_in,
            login: (!is_open && !is_logged_in)
                .then(|| format!("login?next={}", path::encode(visit.path.to_string()))),
        };
        match document.render() {
            Ok(text) => (self.code, [(header::CACHE_CONTROL, "no-store")], Html(text)).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

/// Items that the table with this name shows in a visit.
pub(super) fn shown_rows<'a, T>(visit: &Visit, name: &str, items: &'a [T]) -> &'a [T] {
    items.chunks(limits::UI_ROWS_MAX).nth(page_number(visit, name, items.len()) - 1).unwrap_or_default()
}

/// Page of a table that a visit asks for. The first is 1.
fn page_number(visit: &Visit, name: &str, rows: usize) -> usize {
    visit.field(name).parse().unwrap_or(1).clamp(1, rows.div_ceil(limits::UI_ROWS_MAX).max(1))
}

impl From<Error> for Page {
    fn from(error: Error) -> Self {
        let is_forbidden = matches!(error, Error::Refused(Rejection::Forbidden(_)));
        Self::new(if is_forbidden { "Not allowed" } else { "Error" }).with_error(&error)
    }
}

/// Page with the frame that all pages share.
#[derive(Template)]
#[template(path = "page.html")]
struct Document<'a> {
    page: &'a Page,
    visit: &'a Visit,
    base: String,
    section: PagePath,
    warnings: Vec<String>,
    is_logged_in: bool,
    /// Address of the login form, if a credential would make a difference.
    login: Option<String>,
}

impl Document<'_> {
    /// Label and address of each section, and whether this page belongs to it.
    fn navigation(&self) -> Vec<(&'static str, &'static PagePath, bool)> {
        SECTIONS.iter().map(|(label, path)| (*label, path, *path == self.section)).collect()
    }

    fn is_live(&self) -> bool {
        let is_readable = matches!(self.page.code, StatusCode::OK | StatusCode::NOT_FOUND);
        is_readable && self.page.form.is_none() && self.section != PagePath::Unknown
    }
}

/// Problems of the cluster that every page shows.
fn warnings(visit: &Visit) -> Vec<String> {
    let mut warnings = Vec::new();
    if visit.status.leader.is_none() {
        warnings.push(
            "This server knows no leader: what you see may be old, and nothing can be changed.".to_owned(),
        );
    }
    if let Some(hold) = visit.ask(&MassFailure).ok().and_then(|failure| failure.hold) {
        warnings.push(format!(
            "A mass failure is held: {} failed instances may be shown as passing. \"spine health release\" ends the hold.",
            hold.suspects
        ));
    }
    warnings
}

impl Field {
    pub(super) fn new(name: &'static str, label: &'static str, input: Input, value: impl Display) -> Self {
        Self { name, label, input, value: value.to_string() }
    }

    pub(super) fn hidden(name: &'static str, value: impl Display) -> Self {
        Self::new(name, "", Input::Hidden, value)
    }

    fn has_value(&self, value: &str) -> bool {
        self.value == value
    }
}

impl<P: IntoIterator<Item = Piece>> From<P> for Line {
    fn from(pieces: P) -> Self {
        pieces.into_iter().collect()
    }
}

impl From<Piece> for Line {
    fn from(piece: Piece) -> Self {
        [piece].into()
    }
}

impl FromIterator<Piece> for Line {
    fn from_iter<I: IntoIterator<Item = Piece>>(pieces: I) -> Self {
        Self(
            pieces
                .into_iter()
                .filter(|piece| !matches!(piece, Piece::Text(_, text) if text.is_empty()))
                .collect(),
        )
    }
}

/// Cells of a row, each from a piece or from several.
macro_rules! cells {
    ($($cell:expr),+ $(,)?) => { [$($crate::page::Line::from($cell)),+] };
}

pub(super) use cells;

pub(super) fn text(text: impl Display) -> Piece {
    Piece::Text("text", text.to_string())
}

/// Text of less importance.
pub(super) fn quiet(text: impl Display) -> Piece {
    Piece::Text("quiet", text.to_string())
}

/// Address, id or value.
pub(super) fn code(text: impl Display) -> Piece {
    Piece::Text("code", text.to_string())
}

/// Text that may take several lines, even in a table.
pub(super) fn wrapped(text: impl Display) -> Piece {
    Piece::Text("wrapped", text.to_string())
}

pub(super) fn tag(text: impl Display) -> Piece {
    Piece::Text("tag", text.to_string())
}

pub(super) fn link(text: impl Display, to: impl Display) -> Piece {
    Piece::Link(text.to_string(), to.to_string())
}

pub(super) fn health(status: Status) -> Piece {
    Piece::Health(status, status.as_str().to_owned())
}
