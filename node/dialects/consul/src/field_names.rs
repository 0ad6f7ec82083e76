//! Comparison of field names.

pub(crate) use spine_model::names::is_same;
