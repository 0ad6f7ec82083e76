//! End of an operator's identity: what ends with it, and what stays.

use bytes::Bytes;
use clap::Args;
use spine_client::{Client, Error, proto as v1};
use spine_replica::world::clock::{Clock, OsClock};

use crate::{
    Connection, Streams,
    exit::Failure,
    items::delete_object,
    used_credentials::{UsedCredentials, describe, short_id},
};

/// Number of tokens that are named.
const TOKENS_NAMED: usize = 20;

/// Grants that outlive an operator's identity.
#[derive(Args, Debug, Default)]
pub(crate) struct KeptGrants {
    /// Keep this grant of the operator valid until it expires; may be repeated. `spine grant list` shows the IDs
    #[arg(long, value_name = "ID")]
    keep_grant: Vec<String>,
    /// Keep all of the operator's grants that the servers have seen
    #[arg(long)]
    keep_used_grants: bool,
}

/// Operator whose identity is about to end.
pub(crate) struct Departure {
    name: String,
    described: v1::DescribeOperatorResponse,
    used: UsedCredentials,
    /// IDs of the open invitations that were made before creators were recorded.
    unattributed_invitations: Vec<String>,
    /// IDs of the open invitations by which the operator could join again.
    own_invitations: Vec<String>,
}

impl KeptGrants {
    pub(crate) fn is_empty(&self) -> bool {
        self.keep_grant.is_empty() && !self.keep_used_grants
    }
}

impl Departure {
    /// Asks what stems from an operator.
    pub(crate) async fn read(connection: &Connection, client: &Client, name: &str) -> Result<Self, Error> {
        let described = client.identities().describe_operator(name).await?;
        let used = UsedCredentials::read(connection, client).await?;
        let mut open = client.identities().invitations().await?;
        open.retain(crate::invite::is_open);
        let ids = |is_meant: &dyn Fn(&v1::Invitation) -> bool| {
            open.iter().filter(|it| is_meant(it)).map(|it| it.id.clone()).collect()
        };
        Ok(Self {
            name: name.to_owned(),
            described,
            used,
            unattributed_invitations: ids(&|it| it.creator.is_empty() && !it.founding),
            own_invitations: ids(&|it| {
                it.role() == v1::IdentityRole::Operator && it.names.eq_ignore_ascii_case(name)
            }),
        })
    }

    /// Revokes the open invitations that are made out to the operator.
    pub(super) async fn end_own_invitations(
        &self,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        for id in &self.own_invitations {
            client.identities().revoke_invitation(id).await?;
            writeln!(streams.err, "note: the open invitation {id} for {} is revoked, too", self.name)?;
        }
        Ok(())
    }

    /// Whole IDs of the grants to keep.
    pub(crate) fn kept(&self, options: &KeptGrants) -> Result<Vec<Bytes>, Failure> {
        let mut ids =
            options.keep_grant.iter().map(|id| self.used.resolve(id)).collect::<Result<Vec<_>, _>>()?;
        let of_others = self.used.grants().filter(|grant| grant.authority != self.described.authority);
        if let Some(grant) = of_others.into_iter().find(|grant| ids.contains(&grant.grant_id)) {
            return Err(Failure::Usage(format!(
                "{} hasn't signed the grant {}",
                self.name,
                short_id(&grant.grant_id)
            )));
        }
        if options.keep_used_grants && self.is_revoked() && self.described.kept_grants.is_empty() {
            return Err(Failure::GuardFailed(format!(
                "{} is revoked already, so the servers list none of their grants; name each by its whole ID: --keep-grant ID",
                self.name
            )));
        }
        if options.keep_used_grants {
            ids.extend(self.grants().iter().map(|grant| grant.grant_id.clone()));
        }
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    /// Names the grants in use that end, unless they are kept.
    pub(crate) fn ending_grants(&self, kept: &[Bytes]) -> Vec<String> {
        let is_kept = |id| kept.contains(id) || self.described.kept_grants.contains(id);
        let grants = self.grants();
        let ending = grants.iter().filter(|grant| !is_kept(&grant.grant_id));
        let mut lines: Vec<_> = ending
            .map(|grant| {
                format!(
                    "this ends {}; --keep-grant {} keeps it",
                    describe(grant),
                    hex::encode(&grant.grant_id)
                )
            })
            .collect();
        if !self.used.unasked.is_empty() {
            lines.push(format!(
                "this also ends the grants of {} that only {} has seen",
                self.name,
                self.used.unasked.join(" or ")
            ));
        }
        lines
    }

    /// Says what has ended beside the identity, and what stays.
    pub(super) fn report(&self, has_ended_tokens: bool, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let Self { name, described, .. } = self;
        for invitation in &described.invitations {
            writeln!(streams.err, "note: the open invitation {} is revoked, too", invitation.id)?;
        }
        if !has_ended_tokens && described.tokens_total > 0 {
            for token in described.tokens.iter().take(TOKENS_NAMED) {
                let (policies, description) = (token.policies.join(", "), &token.description);
                writeln!(
                    streams.err,
                    "warning: {name} has made the token {} ({description:?}; policies: {policies})",
                    token.accessor
                )?;
            }
            let count = described.tokens_total;
            writeln!(
                streams.err,
                "warning: {count} of their tokens stay valid; to end them: spine identity revoke operator {name} --end-tokens"
            )?;
        }
        if has_ended_tokens {
            writeln!(
                streams.err,
                "note: passwords for etcd's API that {name} knows stay valid; `spine app NAME --etcd --replace` changes one"
            )?;
        }
        for grant in self.used.grants().filter(|grant| self.is_earlier_authority(&grant.authority)) {
            let (id, grant) = (short_id(&grant.grant_id), describe(grant));
            writeln!(
                streams.err,
                "warning: an earlier key of {name} has signed {grant}; to end it: spine grant revoke {id}"
            )?;
        }
        if !described.invited_operators.is_empty() {
            writeln!(
                streams.err,
                "warning: these operators have joined by an invitation of {name}, and stay: {}",
                described.invited_operators.join(", ")
            )?;
        }
        if !self.unattributed_invitations.is_empty() {
            writeln!(
                streams.err,
                "warning: the creator of these open invitations isn't known: {}; `spine invite revoke ID` ends one",
                self.unattributed_invitations.join(", ")
            )?;
        }
        if described.unattributed_tokens > 0 {
            writeln!(
                streams.err,
                "warning: the creator of {} tokens isn't known, and they stay valid; check them in `spine token list`",
                described.unattributed_tokens
            )?;
        }
        Ok(())
    }

    /// Deletes the operator's tokens, also those that one of them makes meanwhile.
    pub(super) async fn end_tokens(&self, client: &Client, streams: &mut Streams<'_>) -> Result<(), Failure> {
        loop {
            let tokens = client.identities().describe_operator(&self.name).await?.tokens;
            if tokens.is_empty() {
                return Ok(());
            }
            for token in tokens {
                delete_object(client, v1::ObjectKind::Token, token.accessor.clone(), None).await?;
                writeln!(streams.out, "deleted the token {} ({:?})", token.accessor, token.description)?;
            }
        }
    }

    /// Names the tokens that `--end-tokens` deletes.
    pub(super) fn ending_tokens(&self) -> impl Iterator<Item = String> {
        let tokens = self.described.tokens.iter().take(TOKENS_NAMED);
        let more = self.described.tokens_total.saturating_sub(TOKENS_NAMED as u64);
        let more = (more > 0)
            .then(|| format!("this ends {more} more tokens; `spine token list` shows their creator"));
        tokens
            .map(|token| format!("this ends the token {} ({:?})", token.accessor, token.description))
            .chain(more)
    }

    /// An operator's authority has their name, and the beginning of its key.
    fn is_earlier_authority(&self, authority: &str) -> bool {
        authority != self.described.authority
            && authority.rsplit_once('-').is_some_and(|(name, _)| name == self.name)
    }

    fn is_revoked(&self) -> bool {
        self.described.identity.as_ref().is_some_and(|identity| identity.revoked)
    }

    fn grants(&self) -> Vec<&v1::UsedCredential> {
        self.used.signed_by(&self.described.authority, OsClock.wall())
    }
}
