//! The feed: lists of instances, sent once and then kept current.

pub(crate) mod copy;
pub(crate) mod stored;
