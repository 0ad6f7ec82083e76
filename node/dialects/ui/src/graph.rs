//! Drawing of a service between its callers and its upstreams, as SVG.
//!
//! ```text
//!  wide                                   narrow
//!  caller ─╮             ╭─► upstream     ╭── caller
//!          ├─► service ──┤                ▼
//!  caller ─╯             ╰─► upstream     service
//!                                         ╰─► upstream
//! ```
//!
//! A page has both layouts, and `assets/style.css` shows the one that fits. Screen readers and the keyboard
//! skip the drawing: tables on the same page have all of its content.

use askama::Template;
use spine_core::Status;

/// Neighbours that are drawn on each side. The narrow layout has no room for more lines.
pub(super) const DRAWN_MAX: usize = 8;
/// Distance between lines that end at the service.
const LANE: usize = 5;
/// Space between two boxes.
const GAP: usize = 10;
/// Height of the captions above the boxes.
const CAPTION: usize = 26;
/// Width of an average character, by which texts are cut. The edge of its box clips a wider text.
const CHARACTER: usize = 8;

/// Service with its neighbours, laid out.
#[derive(Template)]
#[template(path = "graph.html")]
pub(super) struct Graph {
    /// Beginning of the addresses of all pages.
    base: String,
    layouts: [Layout; 2],
}

/// Content of a box.
#[derive(Clone, Default)]
pub(super) struct Vertex {
    pub(super) name: String,
    /// Address of its page, behind the datacenter.
    pub(super) address: Option<String>,
    /// Health. `None` if it is unknown, or if there is no instance.
    pub(super) status: Option<Status>,
    /// Health in words.
    pub(super) state: String,
    /// Shares of the traffic. Empty if it isn't split.
    pub(super) shares: String,
}

/// Neighbour with the line that leads to it.
pub(super) struct Edge {
    pub(super) vertex: Vertex,
    /// Colour and symbol of the decision. `None` if it is unknown.
    pub(super) status: Option<Status>,
    /// Decision in words.
    pub(super) label: &'static str,
    /// False if only an intention names the call.
    pub(super) is_configured: bool,
}

/// Callers or upstreams, the most important first.
pub(super) struct Side {
    pub(super) named: Vec<Edge>,
    /// Stands for all services that aren't named. It is always drawn.
    pub(super) others: Option<Edge>,
}

#[derive(Default)]
struct Layout {
    class: &'static str,
    width: usize,
    height: usize,
    captions: Vec<Caption>,
    arrows: Vec<Arrow>,
    boxes: Vec<PlacedVertex>,
}

struct Caption {
    x: usize,
    y: usize,
    text: String,
}

struct PlacedVertex {
    x: usize,
    y: usize,
    width: usize,
    height: usize,
    is_centre: bool,
    vertex: Vertex,
}

struct Arrow {
    tone: &'static str,
    is_dashed: bool,
    /// Path of the line.
    line: String,
    /// Path of the arrowhead.
    head: String,
    label: Label,
}

/// Text on a line, by its centre.
struct Label {
    x: usize,
    y: usize,
    width: usize,
    text: String,
}

impl Graph {
    pub(super) fn new(base: String, centre: &Vertex, callers: &Side, upstreams: &Side) -> Self {
        let edges = callers.drawn().chain(upstreams.drawn());
        let has_shares = edges.map(|edge| &edge.vertex).chain([centre]).any(|it| !it.shares.is_empty());
        let height = if has_shares { 68 } else { 52 };
        Self {
            base,
            layouts: [wide(centre, callers, upstreams, height), narrow(centre, callers, upstreams, height)],
        }
    }
}

/// Three columns, each centred on the middle line. `height` is that of a box.
fn wide(centre: &Vertex, callers: &Side, upstreams: &Side, height: usize) -> Layout {
    const BOX: usize = 210;
    /// Length of the straight part of a line, which carries the label.
    const STRAIGHT: usize = 132;
    const BETWEEN: usize = 200;
    const COLUMNS: [usize; 3] = [0, BOX + BETWEEN, 2 * (BOX + BETWEEN)];

    let span = |rows: usize| rows.max(1) * (height + GAP) - GAP;
    let full = span(callers.drawn().count().max(upstreams.drawn().count()));
    let middle = CAPTION + full / 2;
    let mut layout =
        Layout { class: "wide", width: COLUMNS[2] + BOX, height: CAPTION + full, ..Layout::default() };
    let place = |x, y: usize, vertex: &Vertex| PlacedVertex::new(x, y - height / 2, BOX, height, vertex);
    layout.boxes.push(PlacedVertex { is_centre: true, ..place(COLUMNS[1], middle, centre) });

    for (side, x, name) in [(callers, COLUMNS[0], "Callers"), (upstreams, COLUMNS[2], "Upstreams")] {
        let count = side.drawn().count();
        let top = middle - span(count) / 2;
        layout.captions.push(Caption { x, y: top - 10, text: side.caption(name) });
        for (row, edge) in side.drawn().enumerate() {
            let y = top + row * (height + GAP) + height / 2;
            let port = middle + row * LANE - (count - 1) * LANE / 2;
            let (line, head, label_x) = if x == COLUMNS[0] {
                let (bend, end) = (BOX + STRAIGHT, COLUMNS[1] - 6);
                let half = bend.midpoint(end);
                let line = format!("M{BOX} {y}H{bend}C{half} {y} {half} {port} {end} {port}");
                (line, head_right(COLUMNS[1], port), BOX + STRAIGHT / 2 + 4)
            } else {
                let (start, bend) = (COLUMNS[1] + BOX, x - STRAIGHT - 6);
                let half = start.midpoint(bend);
                let line = format!("M{start} {port}C{half} {port} {half} {y} {bend} {y}H{}", x - 6);
                (line, head_right(x, y), x - STRAIGHT / 2 - 8)
            };
            let text = format!("{} {}", symbol(edge.status), edge.label);
            let label = Label { x: label_x, y, width: 22 + text.chars().count() * 6, text };
            layout.arrows.push(Arrow::new(edge, line, head, label));
            layout.boxes.push(place(x, y, &edge.vertex));
        }
    }
    layout
}

/// One column. Each line has a lane of its own on the left, and the nearest box has the innermost one, so no
/// lines cross.
fn narrow(centre: &Vertex, callers: &Side, upstreams: &Side, height: usize) -> Layout {
    const WIDTH: usize = 262;

    let lanes = callers.drawn().count().max(upstreams.drawn().count());
    let inner_lane = 3 + lanes.max(2) * LANE;
    let x = inner_lane + 34;
    let label =
        |y, edge: &Edge| Label { x: inner_lane + 16, y, width: 20, text: symbol(edge.status).to_owned() };
    let place = |y: usize, edge: &Edge| PlacedVertex::new(x, y - height / 2, WIDTH - x, height, &edge.vertex);
    let mut layout = Layout { class: "narrow", width: WIDTH, ..Layout::default() };

    let count = callers.drawn().count();
    let top = CAPTION + count * (height + GAP) + GAP;
    layout.captions.push(Caption { x, y: CAPTION - 10, text: callers.caption("Callers") });
    for (row, edge) in callers.drawn().enumerate() {
        let y = CAPTION + row * (height + GAP) + height / 2;
        let lane = inner_lane - (count - 1 - row) * LANE;
        let line = format!("M{x} {y}H{}q-6 0 -6 6V{}", lane + 6, top - 6);
        layout.arrows.push(Arrow::new(edge, line, format!("M{lane} {top}l-3 -7h6z"), label(y, edge)));
        layout.boxes.push(place(y, edge));
    }
    layout.boxes.push(PlacedVertex { is_centre: true, ..PlacedVertex::new(0, top, WIDTH, height, centre) });

    let bottom = top + height;
    let first = bottom + GAP + CAPTION;
    layout.captions.push(Caption { x, y: first - 10, text: upstreams.caption("Upstreams") });
    for (row, edge) in upstreams.drawn().enumerate() {
        let y = first + row * (height + GAP) + height / 2;
        let line = format!("M{} {bottom}V{}q0 6 6 6H{}", inner_lane - row * LANE, y - 6, x - 6);
        layout.arrows.push(Arrow::new(edge, line, head_right(x, y), label(y, edge)));
        layout.boxes.push(place(y, edge));
    }
    layout.height = first + upstreams.drawn().count() * (height + GAP);
    layout
}

impl Side {
    fn drawn(&self) -> impl Iterator<Item = &Edge> {
        self.named.iter().take(DRAWN_MAX).chain(&self.others)
    }

    fn caption(&self, name: &str) -> String {
        match self.named.len() {
            0 if self.others.is_none() => format!("{name}: none known"),
            count if count > DRAWN_MAX => format!("{name}: {DRAWN_MAX} of {count}"),
            _ => name.to_owned(),
        }
    }
}

impl PlacedVertex {
    fn new(x: usize, y: usize, width: usize, height: usize, vertex: &Vertex) -> Self {
        Self { x, y, width, height, is_centre: false, vertex: vertex.clone() }
    }

    /// Beginning of a text that fits into the box.
    fn cut(&self, text: &str) -> String {
        let room = (self.width - 24) / CHARACTER;
        let text = crate::page::in_order(text);
        if text.chars().nth(room).is_none() {
            return text;
        }
        text.chars().take(room - 1).chain(['…']).collect()
    }

    /// Baseline of the name. The texts are centred in the box.
    fn baseline(&self) -> usize {
        let lines =
            1 + usize::from(!self.vertex.state.is_empty()) + usize::from(!self.vertex.shares.is_empty());
        self.height / 2 + 13 - lines * 17 / 2
    }

    fn tone(&self) -> &'static str {
        tone(self.vertex.status)
    }

    fn state(&self) -> String {
        let Vertex { status, state, .. } = &self.vertex;
        self.cut(&if status.is_some() { format!("{} {state}", symbol(*status)) } else { state.clone() })
    }
}

impl Arrow {
    fn new(edge: &Edge, line: String, head: String, label: Label) -> Self {
        Self { tone: tone(edge.status), is_dashed: !edge.is_configured, line, head, label }
    }
}

/// Path of an arrowhead that points to the right, by its tip.
fn head_right(x: usize, y: usize) -> String {
    format!("M{x} {y}l-7 -3v6z")
}

/// End of the name of a class in `style.css`.
fn tone(status: Option<Status>) -> &'static str {
    status.map_or("unknown", Status::as_str)
}

fn symbol(status: Option<Status>) -> &'static str {
    match status {
        Some(Status::Passing) => "✓",
        Some(Status::Warning) => "▲",
        Some(Status::Critical) => "✕",
        None => "?",
    }
}
