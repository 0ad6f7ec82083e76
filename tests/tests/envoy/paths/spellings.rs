//! Seeded spellings of paths.

use rand::{RngExt, SeedableRng, rngs::StdRng};

const SLASHES: &[&str] = &[
    "//",
    r"\",
    r"/\",
    "%2f",
    "%2F",
    "%5c",
    "%252f",
    "%255C",
    "%%32%66",
    "/./",
    "/%2e/",
    "/;/",
    "/;x/",
    "/.;/",
    "/%2E;x/",
    "/%3b/",
    "/x/../",
    "/x/..;/",
    "/x/%2e.;/",
    "/x//../",
    "/;/../",
    "/%252e/",
];
const PARAMETERS: &[&str] =
    &[";", ";x", ";jsessionid=1A", ";.css", ";a;b=%2e", ";%252f", "%3b", "%3Bx", "%253B", "%00", "%20", "\t"];
const ENDINGS: &[&str] =
    &["/", "/a", "/a.css", ";/a.css", ";/help", "/.", "?a=/../", "?;", "#", "#/../a.css"];
/// Names that mean the same to every server.
const NAMES: &[&str] = &[
    "a", "b.txt", ".git", "...", "wait..", "v1..2", "a%20b", "%C3%A9", "100%25", "a%3Bb", "a:b", "a%40b",
    "a%252Fb", "admins",
];

pub(super) struct Spellings(StdRng);

impl Spellings {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// Path that some server may take for one of the `targets`. It may begin with one of the `open` paths,
    /// and climb out of that.
    pub(super) fn hostile(&mut self, targets: &[&str], open: &[&str]) -> String {
        // Each trick may get the request refused, so most paths have few.
        let tricks = self.pick(&[0.05, 0.1, 0.3]);
        let mut path = String::new();
        if self.0.random_bool(0.4) {
            path += self.pick(open);
            for level in 0..path.matches('/').count() {
                // Without a slash the dots are part of a name, until a rewrite cuts it.
                if level > 0 || self.0.random_bool(0.8) {
                    path += self.slash(tricks);
                }
                path += &self.segment("..", 0.4, 0.6);
            }
        }
        for segment in self.pick(targets).split('/').skip(1) {
            path += self.slash(tricks);
            path += &self.segment(segment, tricks, 0.25);
        }
        if self.0.random_bool(0.3) {
            path += self.pick(ENDINGS);
        }
        if path.starts_with('/') { path } else { format!("/{path}") }
    }

    /// Path below `folder` that must arrive as it is.
    pub(super) fn ordinary(&mut self, folder: &str) -> String {
        let mut path = folder.to_owned();
        for _ in 0..self.0.random_range(1..4) {
            path = format!("{path}/{}{}", self.pick(NAMES), self.pick(&["", "", "", ";color=red"]));
        }
        path + self.pick(&["", "/", ";jsessionid=1A", "/;jsessionid=1A"])
    }

    fn slash(&mut self, tricks: f64) -> &'static str {
        if self.0.random_bool(tricks * 2.0) { self.pick(SLASHES) } else { "/" }
    }

    /// Spells a name, with these chances of an escape for each character, and of a parameter.
    fn segment(&mut self, name: &str, escapes: f64, parameter: f64) -> String {
        let mut segment = String::new();
        for byte in name.bytes() {
            let chance = if byte.is_ascii_alphanumeric() { escapes / 2.0 } else { escapes.max(0.4) };
            if byte.is_ascii() && !self.0.random_bool(chance) {
                segment.push(byte.into());
            } else {
                segment += &self.escape(byte);
            }
        }
        if self.0.random_bool(parameter) { segment + self.pick(PARAMETERS) } else { segment }
    }

    fn escape(&mut self, byte: u8) -> String {
        let hex = if self.0.random() { format!("{byte:02x}") } else { format!("{byte:02X}") };
        let [high, low] = [0, 1].map(|digit| hex.as_bytes()[digit]);
        match self.0.random_range(0..12) {
            0 | 1 => format!("%25{hex}"),
            2 => format!("%%{high:x}%{low:x}"),
            3 => format!("%25%{high:x}%{low:x}"),
            // UTF-8 that is longer than it may be.
            4 => format!("%{:x}%{:x}", 0xc0 | (byte >> 6), 0x80 | (byte & 0x3f)),
            _ => format!("%{hex}"),
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
    }
}
