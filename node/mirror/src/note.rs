//! Notes in the mirror's record, each with its kind.
//!
//! The record has one text for each note. A fixed label in it stores the kind, so the labels are a format:
//! mirrors and commands of other releases read them, and they never change. Only this file knows them.

use std::fmt;

const LATE_WRITES: &str = "late writes in the old registry: ";
const NO_LONGER_MIRRORED: &str = "no longer mirrored: ";
const CUTOVER_REFUSED: (&str, &str) = ("refused: ", ". --force changes the owner anyway");

/// Note of a report or of a cutover, with its text for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note<'a> {
    /// Clients of the old registry wrote keys that Spine owns. The writes were undone, or are held.
    LateWrites(&'a str),
    /// The record has lost prefixes of this mirror.
    NoLongerMirrored(&'a str),
    /// A cutover was given up for this reason.
    CutoverRefused(&'a str),
    /// Any other problem or step.
    Other(&'a str),
}

impl<'a> Note<'a> {
    /// Reads a stored note. A label counts only in its place, because the rest may quote any key.
    pub(crate) fn decode(stored: &'a str) -> Self {
        // A report puts the copier's subject in front, which ends with its prefix in quotes.
        let after_subject = stored.split_once("\": ").map_or("", |(_, note)| note);
        if let Some(text) = stored.strip_prefix(NO_LONGER_MIRRORED) {
            Self::NoLongerMirrored(text)
        } else if let Some(text) = stored.strip_prefix(CUTOVER_REFUSED.0) {
            Self::CutoverRefused(text.strip_suffix(CUTOVER_REFUSED.1).unwrap_or(text))
        } else if let Some(text) = after_subject.strip_prefix(LATE_WRITES) {
            Self::LateWrites(text)
        } else {
            Self::Other(stored)
        }
    }
}

/// Formats the note as it is stored and shown.
impl fmt::Display for Note<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LateWrites(text) => write!(f, "{LATE_WRITES}{text}"),
            Self::NoLongerMirrored(text) => write!(f, "{NO_LONGER_MIRRORED}{text}"),
            Self::CutoverRefused(text) => write!(f, "{}{text}{}", CUTOVER_REFUSED.0, CUTOVER_REFUSED.1),
            Self::Other(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Note;

    #[test]
    fn notes_are_stored_as_by_release_0_5() {
        for (subject, note, stored) in [
            (r#"keys under "a/": "#, Note::LateWrites("2"), "late writes in the old registry: 2"),
            ("", Note::NoLongerMirrored(r#""a/""#), r#"no longer mirrored: "a/""#),
            ("", Note::CutoverRefused("held"), "refused: held. --force changes the owner anyway"),
        ] {
            assert_eq!(note.to_string(), stored);
            assert_eq!(Note::decode(&format!("{subject}{stored}")), note);
        }
    }

    #[test]
    fn the_name_of_a_key_does_not_make_a_problem_harmless() {
        let stored =
            r#"keys under "": 1 can't be copied, such as "a: late writes in the old registry: b": large"#;
        assert_eq!(Note::decode(stored), Note::Other(stored));
    }
}
