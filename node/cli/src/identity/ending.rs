//! Choice of the tokens and authorities that end with the person who has made them. Pure.

use spine_client::proto as v1;

/// Kinds of credentials that end with their creator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ending {
    /// True for all tokens.
    pub(super) tokens: bool,
    /// True for all authorities.
    pub(super) authorities: bool,
    pub(super) management: Management,
}

/// Fate of the tokens and authorities that can obtain every right. Neither is safe by default: their creator may have
/// a copy, and a pipeline may depend on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Management {
    #[default]
    Undecided,
    End,
    Keep,
}

/// Some of a person's tokens and authorities.
#[derive(Debug, Default)]
pub(super) struct Credentials<'a> {
    pub(super) tokens: Vec<&'a v1::CreatedToken>,
    pub(super) authorities: Vec<&'a String>,
}

impl Ending {
    /// Credentials that end.
    pub(super) fn ended(self, described: &v1::DescribeOperatorResponse) -> Credentials<'_> {
        // A server that doesn't tell them apart must not cost the applications their tokens.
        let ends_management = self.management == Management::End && described.management.is_some();
        self.select(described, |ends_all, is_management| ends_all || is_management && ends_management)
    }

    /// Credentials that can obtain every right, and about which the options say nothing. A server before 0.8 doesn't
    /// tell which can, so all count.
    pub(super) fn undecided(self, described: &v1::DescribeOperatorResponse) -> Credentials<'_> {
        let is_decided = match self.management {
            Management::Undecided => false,
            Management::End => described.management.is_some(),
            Management::Keep => true,
        };
        self.select(described, |ends_all, is_management| !ends_all && is_management && !is_decided)
    }

    /// `is_meant` learns whether all credentials of the kind end, and whether this one may be able to obtain every right.
    fn select(
        self,
        described: &v1::DescribeOperatorResponse,
        is_meant: impl Fn(bool, bool) -> bool,
    ) -> Credentials<'_> {
        let management = described.management.as_ref();
        let tokens = described.tokens.iter().filter(|token| {
            is_meant(self.tokens, management.is_none_or(|it| it.tokens.contains(&token.accessor)))
        });
        let authorities = described.authorities.iter().filter(|name| {
            is_meant(self.authorities, management.is_none_or(|it| it.authorities.contains(name)))
        });
        Credentials { tokens: tokens.collect(), authorities: authorities.collect() }
    }
}

impl Credentials<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.tokens.is_empty() && self.authorities.is_empty()
    }
}
