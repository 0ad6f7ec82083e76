//! `spine grant explain`, `spine grant list` and `spine grant revoke`, which ask the cluster.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use serde::Serialize;
use spine_client::{Client, Context, proto as v1};
use spine_core::{
    GrantRevocation, WallTime,
    access::{Access as RuleAccess, Authority, NamePattern, Need, Resource, Rule, RuleSet},
};
use spine_grant::{Contents, GrantToken, NewGrant, PublicKey, Restrictions, SigningKey};
use spine_replica::world::clock::{Clock, OsClock};

use super::{HeldGrant, unreadable};
use crate::{
    Connection, Printing, Streams,
    effects::{Consent, Planned},
    exit::Failure,
    facts::{Fact, Report, print_report},
    governance,
    print::{self, Row},
    used_credentials::{UsedCredentials, is_id, short_id},
};

/// Time for a server to say whether the signer has a right.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Lifetime of the grant by which a signer proves that it has its key.
const PROOF_LASTS_MS: u64 = 60_000;

/// Options of `spine grant explain`.
#[derive(Args, Debug)]
pub(super) struct Explain {
    /// Grant, or another credential; - reads it from the standard input, so that it isn't in the list of
    /// processes
    grant: GrantToken,
    /// Access
    access: Access,
    /// Kind of item, such as service or key
    resource: String,
    /// Name of the item. Leave it out for a resource without names, such as operator
    #[arg(default_value = "")]
    name: String,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Access {
    /// Read one item
    Read,
    /// List names
    List,
    /// Create, change or delete
    Write,
}

/// Options of `spine grant list`.
#[derive(Args, Debug)]
pub(super) struct List {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

/// Options of `spine grant revoke`.
#[derive(Args, Debug)]
pub(super) struct Revoke {
    #[command(flatten)]
    held: HeldGrant,
    /// File with the key that has signed the grant. Its holder needs no further right [default: that of the context]
    #[arg(long, env = "SPINE_AUTHORITY", value_name = "KEYFILE")]
    authority: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connection: Connection,
}

/// Answer to the question whether a credential allows an access.
#[derive(Serialize)]
struct Explanation {
    allowed: bool,
    /// Code of the refusal, such as `expired`.
    code: String,
    reason: String,
    /// Rule that decided.
    rule: String,
}

impl Report for Explanation {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![Fact::new("allowed", if self.allowed { "yes" } else { "no" })];
        let further = [("reason", &self.reason), ("rule", &self.rule)];
        let known = further.into_iter().filter(|(_, text)| !text.is_empty());
        facts.extend(known.map(|(what, text)| Fact::new(what, text)));
        facts
    }
}

impl Explain {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = HeldGrant { grant: Some(self.grant), file: None };
        let credential = held.read(streams)?;
        let connection = self.connection.with_token(credential.as_str());
        let client = connection.client(streams).await?;
        let access = match self.access {
            Access::Read => "read",
            Access::List => "list",
            Access::Write => "write",
        };
        let explained = client.governance.explain(access, self.resource, self.name).await?;
        let report = Explanation {
            allowed: explained.allowed,
            code: explained.code,
            reason: explained.explanation,
            rule: explained.rule,
        };
        print_report(streams, self.printing.output, &report)
    }
}

#[derive(Serialize)]
struct GrantRow {
    id: String,
    #[serde(skip)]
    short_id: String,
    subject: String,
    authority: String,
    expires: Option<String>,
    last_used: String,
    address: String,
}

impl Row for GrantRow {
    const HEADER: &'static [&'static str] = &["ID", "SUBJECT", "AUTHORITY", "EXPIRES", "LAST USED", "FROM"];
    const OPTIONAL: &'static [&'static str] = &["FROM", "LAST USED"];

    fn cells(&self) -> Vec<String> {
        let expires = self.expires.as_deref().unwrap_or("unknown");
        [&self.short_id, &self.subject, &self.authority, expires, &self.last_used, &self.address]
            .map(str::to_owned)
            .into()
    }
}

impl List {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let used = UsedCredentials::read(&self.connection, &self.connection.client(streams).await?).await?;
        used.warn_of_gaps(streams)?;
        let rows = used.grants().map(|grant| GrantRow {
            id: hex::encode(&grant.grant_id),
            short_id: short_id(&grant.grant_id),
            subject: grant.subject.clone(),
            authority: grant.authority.clone(),
            expires: grant.expires_ms.map(|time| WallTime(time).to_string()),
            last_used: WallTime(grant.used_ms).to_string(),
            address: grant.address.clone(),
        });
        Ok(print::rows(streams, self.printing.output, &rows.collect::<Vec<_>>())?)
    }
}

impl Revoke {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = self.held.clone().read(streams)?;
        let client = self.connection.client(streams).await?;
        let revoked = self.as_administrator(&client, &held, streams).await;
        let key_file = self.authority.or_else(|| self.connection.context().ok()??.signing_key());
        if let (Err(Failure::Client(spine_client::Error::Refused(_))), Some(file)) = (&revoked, key_file) {
            let key = SigningKey::read(&file).map_err(governance::failed)?;
            if let Ok(contents) = Contents::read_signed(held.as_str(), key.public()) {
                return revoke_as_signer(&contents, &key, self.connection, streams).await;
            }
        }
        revoked
    }

    async fn as_administrator(
        &self,
        client: &Client,
        held: &GrantToken,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let (id, expires) = if is_id(held.as_str()) {
            // A whole ID needs no list.
            let used = UsedCredentials::read(&self.connection, client).await.unwrap_or_default();
            let id = used.resolve(held.as_str())?;
            let expires = used.grants().find(|grant| grant.grant_id == id).and_then(|grant| grant.expires_ms);
            // The revocation of an expired grant would be forgotten at once, and `doctor` would name it again.
            (id, expires.filter(|expires| *expires > OsClock.wall().0))
        } else {
            signed_block(client, held.as_str()).await?
        };
        let planned =
            Planned::RevokeGrants(v1::RevokeGrantsRequest { ids: vec![id.clone()], expires_ms: expires });
        self.consent.ask(client, streams, [planned]).await?;
        let index = client.governance.revoke_grant(id.clone(), expires).await?;
        report_revocation(streams, index, &id)
    }
}

fn report_revocation(streams: &mut Streams<'_>, index: u64, id: &[u8]) -> Result<(), Failure> {
    Ok(writeln!(
        streams.out,
        "revoked at index {index}: {}, with all grants narrowed from it",
        hex::encode(id)
    )?)
}

/// Revokes a grant with the key that has signed it. The credential for that is a new grant without any right.
async fn revoke_as_signer(
    contents: &Contents,
    key: &SigningKey,
    connection: Connection,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let nothing = Rule { resource: Resource::Key, names: NamePattern::ALL, access: RuleAccess::Deny };
    let issued = OsClock.wall();
    let restrictions = Restrictions {
        rules: Some(RuleSet::new([nothing]).expect("one rule is within the limits")),
        not_before: Some(issued),
        expires: Some(WallTime(issued.0 + PROOF_LASTS_MS)),
        ..Restrictions::default()
    };
    let proof =
        spine_grant::issue(&NewGrant { subject: Authority::REVOKER.into(), issued, restrictions }, key);
    let client = connection.with_token(proof.map_err(super::failed)?.as_str()).client(streams).await?;
    let id = &contents.blocks.last().expect("a grant has a block").id;
    let own_id = GrantRevocation::signers_id(&key.public().to_bytes(), id);
    report_revocation(streams, client.governance.revoke_grant(own_id, Some(contents.expires().0)).await?, id)
}

/// ID of a grant's last block, and its expiry.
async fn signed_block(client: &Client, grant: &str) -> Result<(bytes::Bytes, Option<u64>), Failure> {
    let contents = Contents::read(grant).map_err(unreadable)?;
    // The expiry of a grant that somebody has changed could end its revocation too early.
    let authorities = client.governance.authorities().await?;
    let keys = authorities.iter().filter_map(|authority| PublicKey::from_bytes(&authority.public_key).ok());
    let mut signers = keys.filter(|key| contents.key_id == Some(key.id()));
    if !signers.any(|key| Contents::read_signed(grant, key).is_ok()) {
        return Err(Failure::GuardFailed(
            "no authority of this cluster has signed the grant, so it isn't accepted anyway".to_owned(),
        ));
    }
    Ok((contents.blocks.last().expect("a grant has a block").id.clone(), Some(contents.expires().0)))
}

/// Refuses rules that exceed the rights of a context's operator. The cluster would leave the rest out of the grant
/// without a word. Nothing is checked if no server answers.
pub(super) async fn check_operators_rights(context: &Context, rules: &RuleSet) -> Result<(), Failure> {
    let connect = || {
        let builder = Client::builder(context.addresses()).deadline(ASK_WITHIN).wait_for_server(false);
        builder.tls_files(&context.tls_files()).ok()?.token_file(context.token_file()?).build().ok()
    };
    let Some(client) = connect() else { return Ok(()) };
    // Any other token of a context doesn't limit the context's signing key.
    if !client.governance.who_am_i().await.is_ok_and(|holder| holder.description.starts_with("operator ")) {
        return Ok(());
    }
    for rule in rules.rules().iter().filter(|rule| rule.access != RuleAccess::Deny) {
        let (name, is_prefix) = match &rule.names {
            NamePattern::Exact(name) => (name, false),
            // Its exceptions may be just those of the operator.
            NamePattern::Prefix(prefix) => {
                let need = Need { resource: rule.resource, names: rule.names.clone(), access: rule.access };
                (prefix, rules.evaluate(&need).allowed)
            }
            NamePattern::Range(_) => continue,
        };
        let (access, resource) = (rule.access.as_str().into(), rule.resource.as_str().into());
        let question = v1::ExplainRequest { access, resource, name: name.clone(), is_prefix };
        let Ok(decision) = client.governance.explain_with(question).await else { break };
        if !decision.allowed {
            return Err(Failure::GuardFailed(format!(
                "you don't have the right {rule}, so your grant wouldn't either: {}; spine whoami lists yours",
                decision.explanation
            )));
        }
    }
    Ok(())
}
