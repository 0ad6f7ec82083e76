//! End of an operator's identity, or of a person's logins: what ends with it, and what stays.

use bytes::Bytes;
use clap::Args;
use spine_client::{Client, Error, proto as v1};
use spine_replica::world::clock::{Clock, OsClock};

use super::ending::Ending;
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

/// Operator or person who is about to lose their rights.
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
            name: if described.person.is_empty() { name.to_owned() } else { described.person.clone() },
            described,
            used,
            unattributed_invitations: ids(&|it| it.creator.is_empty() && !it.founding),
            own_invitations: ids(&|it| {
                it.role() == v1::IdentityRole::Operator && it.names.eq_ignore_ascii_case(name)
            }),
        })
    }

    /// Ends the identity or the logins, and the open invitations by which they could come back.
    pub(super) async fn end(
        &self,
        kept: Vec<Bytes>,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let (Self { name, described, .. }, identities) = (self, client.identities());
        for id in &self.own_invitations {
            identities.revoke_invitation(id).await?;
            writeln!(streams.err, "note: the open invitation {id} for {name} is revoked, too")?;
        }
        let mut invitations = described.invitations.clone();
        if described.person.is_empty() {
            identities.revoke_operator(name, kept).await.map_err(Failure::or_not_found)?;
            writeln!(streams.out, "revoked the operator {name}")?;
        } else {
            for accessor in &described.logins {
                delete_object(client, v1::ObjectKind::Token, accessor.clone(), None).await?;
            }
            writeln!(streams.out, "ended the logins of {name}")?;
            writeln!(
                streams.err,
                "warning: they can log in again until their provider refuses them, or no rule selects them"
            )?;
            // They may have made another one while the question was open.
            invitations = self.read_again(client).await?.invitations;
            for invitation in &invitations {
                identities.revoke_invitation(&invitation.id).await?;
            }
        }
        for invitation in invitations {
            writeln!(streams.err, "note: the open invitation {} is revoked, too", invitation.id)?;
        }
        Ok(())
    }

    /// Credentials that stem from them now. The cluster forgets a person with the last of these.
    async fn read_again(&self, client: &Client) -> Result<v1::DescribeOperatorResponse, Error> {
        match client.identities().describe_operator(&self.name).await {
            Err(Error::Refused(refusal)) if refusal.not_found => Ok(v1::DescribeOperatorResponse::default()),
            described => described,
        }
    }

    /// True for somebody who logs in with a browser.
    pub(super) fn is_person(&self) -> bool {
        !self.described.person.is_empty()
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

    /// Refuses to go on unless the options say what becomes of the credentials that can obtain every right.
    pub(super) fn check_decided(&self, ending: Ending, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if ending.undecided(&self.described).is_empty() {
            return Ok(());
        }
        self.report_login_settings(streams)?;
        Err(Failure::GuardFailed(format!("nothing was changed: {}", self.question(ending, &self.described))))
    }

    /// Names the undecided credentials, and the options that decide about them.
    fn question(&self, ending: Ending, described: &v1::DescribeOperatorResponse) -> String {
        let undecided = ending.undecided(described);
        let tokens =
            undecided.tokens.iter().map(|it| format!("the token {} ({:?})", it.accessor, it.description));
        let mut names: Vec<_> =
            undecided.authorities.iter().map(|name| format!("the authority {name}")).chain(tokens).collect();
        if names.len() > TOKENS_NAMED {
            let more = names.split_off(TOKENS_NAMED).len();
            names.push(format!("{more} more"));
        }
        let (name, names) = (&self.name, names.join(", "));
        if described.management.is_none() {
            return format!(
                "{name} has made {names}, and a server before 0.8 doesn't tell whether they can obtain every right; \
                 add --end-tokens and --end-authorities, or --keep-management"
            );
        }
        format!("{name} can obtain every right with {names}; add --end-management or --keep-management")
    }

    /// Names the auth methods and binding rules by which they may log in again.
    fn report_login_settings(&self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let Self { name, described, .. } = self;
        for (settings, origin) in [
            (&described.login_settings, format!("{name} has written these")),
            (
                &described.unattributed_login_settings,
                "the audit trail doesn't show who has written these".into(),
            ),
        ] {
            if !settings.is_empty() {
                let settings = settings.join(", ");
                writeln!(streams.err, "warning: {origin}, which stay and may let {name} log in: {settings}")?;
            }
        }
        Ok(())
    }

    /// Says what stays.
    pub(super) fn report_remains(&self, ending: Ending, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let Self { name, described, .. } = self;
        let role = if self.is_person() { "person" } else { "operator" };
        let ended = ending.ended(described);
        if !ending.undecided(described).is_empty() {
            writeln!(streams.err, "warning: {}", self.question(ending, described))?;
        }
        self.report_login_settings(streams)?;
        let authorities: Vec<_> = described
            .authorities
            .iter()
            .filter(|it| !ended.authorities.contains(it))
            .map(String::as_str)
            .collect();
        if !authorities.is_empty() {
            writeln!(
                streams.err,
                "warning: {name} has registered these authorities, and can sign grants if they have the keys: {}; to end \
                 them: spine identity revoke {role} {name} --end-authorities",
                authorities.join(", ")
            )?;
        }
        if !described.unattributed_authorities.is_empty() {
            let names = described.unattributed_authorities.join(", ");
            writeln!(
                streams.err,
                "warning: the creator of these authorities isn't known, and they stay valid: {names}"
            )?;
        }
        let count = described.tokens_total - ended.tokens.len() as u64;
        if !ending.tokens && count > 0 {
            for token in described.tokens.iter().filter(|it| !ended.tokens.contains(it)).take(TOKENS_NAMED) {
                let rights = match &*token.team {
                    "" => format!("policies: {}", token.policies.join(", ")),
                    team => format!("it belongs to the team {team}"),
                };
                let description = &token.description;
                writeln!(
                    streams.err,
                    "warning: {name} has made the token {} ({description:?}; {rights})",
                    token.accessor
                )?;
            }
            writeln!(
                streams.err,
                "warning: {count} of their tokens stay valid; to end them: spine identity revoke {role} {name} --end-tokens"
            )?;
        }
        if ending.tokens {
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

    /// Ends their tokens and authorities, also those that one of these makes meanwhile.
    pub(super) async fn end_credentials(
        &self,
        ending: Ending,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        loop {
            let described = match self.read_again(client).await {
                // Somebody who has revoked themselves can't ask any more.
                Err(Error::Refused(_)) if ending.ended(&self.described).is_empty() => return Ok(()),
                described => described?,
            };
            let ended = ending.ended(&described);
            if ended.is_empty() {
                // They may have made one while the command ran.
                if ending.undecided(&described).is_empty() {
                    return Ok(());
                }
                let question = self.question(ending, &described);
                return Err(Failure::GuardFailed(format!("run the command again: {question}")));
            }
            for authority in ended.authorities {
                client.governance.revoke_authority(authority).await?;
                writeln!(streams.out, "revoked the authority {authority}, with all its grants")?;
            }
            for token in ended.tokens {
                delete_object(client, v1::ObjectKind::Token, token.accessor.clone(), None).await?;
                writeln!(streams.out, "deleted the token {} ({:?})", token.accessor, token.description)?;
            }
        }
    }

    /// Names the logins, invitations, authorities and tokens that end, and the grants in use that end with them.
    pub(super) fn ending_credentials(&self, ending: Ending) -> Vec<String> {
        let Self { name, described, .. } = self;
        let mut lines =
            Vec::from_iter((!described.logins.is_empty()).then(|| format!("this ends the logins of {name}")));
        lines.extend(
            described.invitations.iter().map(|it| format!("this ends the open invitation {}", it.id)),
        );
        let ended = ending.ended(described);
        for authority in ended.authorities {
            lines.push(format!("this ends the authority {authority}, and those below it"));
            let grants = self.used.signed_by(authority, OsClock.wall());
            lines.extend(grants.into_iter().map(|grant| format!("this ends {}", describe(grant))));
        }
        let tokens = ended.tokens.iter().take(TOKENS_NAMED);
        lines.extend(
            tokens.map(|token| format!("this ends the token {} ({:?})", token.accessor, token.description)),
        );
        let count = if ending.tokens { described.tokens_total } else { ended.tokens.len() as u64 };
        let more = count.saturating_sub(TOKENS_NAMED as u64);
        lines.extend(
            (more > 0)
                .then(|| format!("this ends {more} more tokens; `spine token list` shows their creator")),
        );
        lines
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
