//! Limits of grants. They bound the work and the memory that the grants of strangers can cause. The limit for
//! the number of blocks is in `spine_core::limits`.

/// Greatest length of a grant's text, in bytes. Proxies accept a header of this length by default.
pub const GRANT_TEXT_BYTES_MAX: usize = 8 << 10;
/// Greatest number of access rules in all blocks of a grant together.
pub const GRANT_RULES_MAX: usize = 128;
/// Greatest length of a grant's subject, in bytes.
pub const GRANT_SUBJECT_BYTES_MAX: usize = 256;
/// Limit of the texts of cached grants, in bytes. The cache needs several times as much memory. The grants in
/// use stay in the cache as long as their texts have at most half this size: about 10,000 grants with a few
/// rules each.
pub const CACHED_GRANTS_BYTES_MAX: usize = 16 << 20;
/// Forged grants that are remembered, so that each is checked once.
pub const FORGED_GRANTS_MAX: usize = 16_384;
