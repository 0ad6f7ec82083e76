//! Records of `spine apply`: a key `spine/apply/SET/KIND/NAME` for each item that a set of files has created. The name of a
//! set may have one slash, as in `TEAM/STAGE`.

/// Prefix of the keys of all records.
pub const PREFIX: &str = "spine/apply/";

/// Key of the record of one item.
pub fn key(set: &str, kind: &str, name: &str) -> String {
    format!("{PREFIX}{set}/{kind}/{name}")
}
