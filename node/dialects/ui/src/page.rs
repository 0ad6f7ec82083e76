//! Content of a page, without markup.

use std::fmt::Display;

use http::StatusCode;
use spine_core::{Rejection, Status, WallTime};
use spine_registry::Error;

use crate::{
    chart::{self, Chart, Lanes, Segment},
    condition::{Condition, mark},
    diff::DiffLine,
    graph::Graph,
    limits,
    visit::Visit,
};

/// Content of a page.
#[derive(Default)]
pub(super) struct Page {
    pub(super) code: StatusCode,
    pub(super) title: String,
    /// Links to the pages above this one.
    pub(super) trail: Vec<Piece>,
    /// Form beside the title, which selects what the blocks show.
    pub(super) search: Option<Form>,
    /// Buttons beside the title.
    pub(super) actions: Vec<Piece>,
    pub(super) blocks: Vec<Block>,
    /// Form below the blocks. A page with one isn't updated, so the form concerns what its user has seen.
    pub(super) form: Option<Form>,
    /// True for the login form, which is shown without the navigation, at any address.
    pub(super) is_login: bool,
}

/// Part of a page.
pub(super) enum Block {
    /// Beginning of a card, which holds the blocks up to the next heading.
    Heading(&'static str),
    /// Beginning of a card that takes half of a wide screen.
    HalfHeading(&'static str),
    Verdict(Verdict),
    Figures(Vec<Figure>),
    Paragraph(Line),
    /// Problem that the reader must notice.
    Notice(String),
    /// Text whose spaces and line ends are kept.
    Verbatim(String),
    Facts(Vec<(String, Line)>),
    Table(Table),
    Rows(Vec<FoldedRow>),
    Feed(Vec<FeedItem>),
    Chart(Chart),
    Lanes(Lanes),
    Graph(Graph),
}

/// Answer to the first question of a page's reader, such as "is anything failing?".
pub(super) struct Verdict {
    /// `None` if it is unknown.
    pub(super) status: Option<Condition>,
    pub(super) headline: String,
    pub(super) detail: Line,
}

/// Value in large type.
pub(super) struct Figure {
    pub(super) label: &'static str,
    pub(super) value: Line,
    pub(super) detail: Line,
}

pub(super) struct Table {
    pub(super) name: &'static str,
    pub(super) columns: Vec<&'static str>,
    pub(super) rows: Vec<Vec<Line>>,
}

/// Row that opens to show more.
pub(super) struct FoldedRow {
    /// Identity by which the row stays open when the page is updated.
    pub(super) key: String,
    /// Cells without links, because a click on them opens the row.
    pub(super) summary: [Line; 5],
    pub(super) facts: Vec<(String, Line)>,
}

/// Change or failure in a list that is ordered by time.
#[derive(Default)]
pub(super) struct FeedItem {
    /// `None` for a change that isn't one of health.
    pub(super) status: Option<Status>,
    pub(super) sentence: Line,
    pub(super) when: Line,
    pub(super) diff: Vec<DiffLine>,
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
    /// Link that looks like a button.
    Button(String, String),
    /// Text with the colour and the symbol of a status.
    Health(Status, String),
    /// Exact time, and its distance from the present in words.
    Time(WallTime, String),
    /// Drawing of proportions. Screen readers skip it, so the numbers must stand beside it.
    Bar(Vec<Segment>),
}

pub(super) struct Form {
    pub(super) fields: Vec<Field>,
    pub(super) button: &'static str,
}

pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) input: Input,
    pub(super) value: String,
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

    /// True if the page has rows, a value or a form.
    pub(super) fn has_content(&self) -> bool {
        let is_content = |block: &Block| match block {
            Block::Verdict(verdict) => verdict.status.is_some(),
            Block::Table(_) | Block::Rows(_) | Block::Feed(_) | Block::Verbatim(_) => true,
            Block::Facts(_) => !self.trail.is_empty(),
            _ => false,
        };
        self.form.is_some() || self.blocks.iter().any(is_content)
    }

    pub(super) fn heading(&mut self, text: &'static str) {
        self.blocks.push(Block::Heading(text));
    }

    pub(super) fn half_heading(&mut self, text: &'static str) {
        self.blocks.push(Block::HalfHeading(text));
    }

    pub(super) fn paragraph(&mut self, line: impl Into<Line>) {
        self.blocks.push(Block::Paragraph(line.into()));
    }

    /// Adds names with their values. Empty values are left out.
    pub(super) fn facts<const N: usize>(&mut self, facts: [(&str, Line); N]) {
        self.blocks.push(Block::Facts(filled(facts)));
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
        self.paged(visit, name, items, |shown| {
            let rows = shown.iter().map(|item| row(item).into()).collect();
            Block::Table(Table { name, columns: columns.into(), rows })
        });
    }

    /// Like [`table`](Self::table), with any block for the items that are shown.
    pub(super) fn paged<T>(
        &mut self,
        visit: &Visit,
        name: &str,
        items: &[T],
        block: impl FnOnce(&[T]) -> Block,
    ) {
        let shown = shown_rows(visit, name, items);
        if shown.is_empty() {
            return self.paragraph(quiet(format!("No {name}.")));
        }
        self.blocks.push(block(shown));
        let pages = items.len().div_ceil(limits::UI_ROWS_MAX);
        if pages > 1 {
            self.pager(visit, name, page_number(visit, name, items.len()), pages);
        }
    }

    fn pager(&mut self, visit: &Visit, name: &str, number: usize, pages: usize) {
        let neighbours = [("Previous", number - 1), ("Next", number + 1)].into_iter();
        let links = neighbours.filter(|(_, to)| (1..=pages).contains(to));
        let links = links.map(|(label, to)| button(label, visit.with_field(name, to)));
        self.paragraph(
            [quiet(format!("Page {number} of {pages}"))].into_iter().chain(links).collect::<Line>(),
        );
    }
}

/// Text in which the marks that override the direction of writing are replaced by U+FFFD.
///
/// The style sheet isolates each piece, but a piece may hold several names, and U+2069 ends an isolation.
pub(super) fn in_order(text: &str) -> String {
    text.replace(|c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}

/// Facts that have a value.
pub(super) fn filled<const N: usize>(facts: [(&str, Line); N]) -> Vec<(String, Line)> {
    let facts = facts.into_iter().filter(|(_, value)| !value.0.is_empty());
    facts.map(|(name, value)| (name.to_owned(), value)).collect()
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

impl Verdict {
    pub(super) fn class(&self) -> &'static str {
        self.status.map_or("unknown", Condition::as_str)
    }
}

impl Figure {
    pub(super) fn new(label: &'static str, value: impl Into<Line>, detail: impl Into<Line>) -> Self {
        Self { label, value: value.into(), detail: detail.into() }
    }
}

impl FeedItem {
    pub(super) fn class(&self) -> &'static str {
        self.status.map_or("changed", Status::as_str)
    }
}

impl Field {
    pub(super) fn new(name: &'static str, label: &'static str, input: Input, value: impl Display) -> Self {
        Self { name, label, input, value: value.to_string() }
    }

    pub(super) fn hidden(name: &'static str, value: impl Display) -> Self {
        Self::new(name, "", Input::Hidden, value)
    }

    pub(super) fn has_value(&self, value: &str) -> bool {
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

/// Text of more importance.
pub(super) fn strong(text: impl Display) -> Piece {
    Piece::Text("strong", text.to_string())
}

/// Output of a check, on a line of its own.
pub(super) fn output(text: impl Display) -> Piece {
    Piece::Text("output", text.to_string())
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

pub(super) fn health(condition: impl Into<Condition>) -> Piece {
    let condition = condition.into();
    mark(condition, condition.as_str())
}

pub(super) fn button(text: impl Display, to: impl Display) -> Piece {
    Piece::Button(text.to_string(), to.to_string())
}

/// Time such as "4 min ago" or "in 3 days".
pub(super) fn time(visit: &Visit, wall: WallTime) -> Piece {
    Piece::Time(wall, chart::relative(wall, visit.view.wall()))
}

/// Time that has passed since `start`, such as "for 4 min".
pub(super) fn lasting(visit: &Visit, start: WallTime) -> Piece {
    Piece::Time(start, format!("for {}", chart::span(visit.view.wall().0.saturating_sub(start.0))))
}
