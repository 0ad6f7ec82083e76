//! Readings of a path: servers don't agree on what a normalized path means.
//!
//! ```text
//!  sent                  /a;v=1/b%3Ac%2564
//!  decoded               /a;v=1/b:c%2564      most servers
//!  without parameters    /a/b:c%2564          Tomcat, Jetty, Spring
//!  before parameters     /a                   servers that take a semicolon for the start of the query
//!  decoded twice         /a/b:cd              a server behind a further proxy that decodes
//! ```
//!
//! A sidecar doesn't know its service's server, so the permissions must allow each reading.
//! `normalize_path.lua` writes them into headers, and leaves out those that equal the path. A caller that
//! forges such a header only adds a condition to its own request.

/// Reading of a path, other than the path as it was sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    Decoded,
    WithoutParameters,
    BeforeParameters,
    DecodedTwice,
}

impl Reading {
    pub(super) const ALL: [Self; 4] =
        [Self::Decoded, Self::WithoutParameters, Self::BeforeParameters, Self::DecodedTwice];

    /// Name of the header that has the reading.
    pub(super) fn header(self) -> &'static str {
        match self {
            Self::Decoded => "x-spine-path-decoded",
            Self::WithoutParameters => "x-spine-path-without-parameters",
            Self::BeforeParameters => "x-spine-path-before-parameters",
            Self::DecodedTwice => "x-spine-path-decoded-twice",
        }
    }

    /// True if allowances must match the reading, and not only denials. An escape makes a character part of
    /// a name, so an allowance of `/files/[^/;]+` holds for `/files/a%3Bb` and `/files/a%252Fb`.
    pub(super) fn binds_allowances(self) -> bool {
        match self {
            Self::WithoutParameters | Self::BeforeParameters => true,
            Self::Decoded | Self::DecodedTwice => false,
        }
    }
}
