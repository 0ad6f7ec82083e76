//! Questions about the holders of credentials: who the sender is, and what a stored token, policy or role
//! allows.

use std::sync::Arc;

use spine_core::{
    Dialect, GovernanceTables, Rejection, TokenWithLinks, WallTime,
    access::{
        ANONYMOUS, Access, BUILTIN_POLICIES, CredentialId, Decision, Governance, GovernanceRow, Need,
        Principal, Reason, Refusal, RequestAuthor, Resource, RuleSet, Token,
    },
};
use spine_grant::SignedGrant;
use spine_proto::v1::{self, explain_for_request::Holder};
use spine_registry::{
    access::{UsedCredential, hash_secret},
    read::Read,
    registry::{Context, Credential, Error},
    workers::Effort,
};

use super::rules;
use crate::{Api, decode::invalid, page};

impl Api {
    /// Decides about an access of a stored token, policy or role.
    pub(super) async fn explain_stored(
        &self,
        cx: &Context,
        request: v1::ExplainForRequest,
    ) -> Result<v1::ExplainForResponse, Error> {
        let (Some(holder), Some(question)) = (request.holder, request.question) else {
            return invalid("name a token, a policy or a role, and an access");
        };
        let need = rules::need(question)?;
        if matches!(&holder, Holder::Token(accessor) if accessor == ANONYMOUS) {
            // Everybody can ask this by leaving out the credential.
            let view = self.registry.consistent_view(&Context { credential: None, ..cx.clone() }).await?;
            let decision = Some(explanation(&view.explain(&need)));
            return Ok(v1::ExplainForResponse { decision, policies: Vec::new() });
        }
        let tables = self.ask(cx, &GovernanceTables).await?.0;
        let Some(token) = token_of(&tables, &holder) else {
            return Ok(v1::ExplainForResponse::default());
        };
        let principal = tables.token_principal(&token, &self.registry.status().datacenter);
        let principal = principal.as_ref().map_err(|reason| *reason);
        let decision = self.registry.access().explain_for(&tables, principal, &need);
        let policies = with_links(&tables, token).policies.into_iter().filter(|row| {
            decision.rule.as_ref().is_some_and(|rule| row.content.rules.rules().contains(rule))
        });
        Ok(v1::ExplainForResponse {
            policies: policies.map(|row| row.content.name.to_string()).collect(),
            decision: Some(explanation(&decision)),
        })
    }

    /// Lists a page of those who have an access, or can give it.
    pub(super) async fn list_holders(
        &self,
        cx: &Context,
        request: v1::WhoCanRequest,
    ) -> Result<v1::WhoCanResponse, Error> {
        let Some(question) = request.question else { return invalid("name an access") };
        let (need, view) = (rules::need(question)?, self.registry.consistent_view(cx).await?);
        let (tables, registry) = (view.ask(&GovernanceTables)?.value, self.registry.clone());
        let list = move || {
            let datacenter = registry.status().datacenter;
            let holders = registry.access().who_can(&tables, &datacenter, &need, &request.from);
            let mut next = String::new();
            let rows = holders.map(|holder| {
                next = holder.position;
                v1::RightHolder {
                    kind: holder.kind.to_owned(),
                    id: holder.id.to_string(),
                    name: holder.name.to_string(),
                    rule: holder.rule.map_or_default(|rule| rule.to_string()),
                    has_all: holder.has_all,
                    can_give: holder.can_give,
                }
            });
            let (holders, more) = page::cut(rows, page::limit(0));
            v1::WhoCanResponse { holders, next: if more { next } else { String::new() } }
        };
        self.workers().try_make(&view.client(), Effort::Costly, list).await
    }

    /// Describes the credential of a request. It tells nothing about other credentials.
    pub(super) async fn describe_sender(&self, cx: &Context) -> Result<v1::WhoAmIResponse, Error> {
        let view = self.registry.consistent_view(cx).await?;
        // Any need shows whether the credential itself is accepted.
        match view.explain(&Need::unnamed(Access::Read, Resource::Operator)).reason {
            Reason::Granted | Reason::Denied | Reason::NoRule | Reason::NoCredential => {}
            reason => return Err(refused(reason)),
        }
        let own = self.registry.newest_view(&Context::new(Dialect::Internal));
        self.describe(&own.ask(&GovernanceTables)?.value, cx.credential.as_ref()).map_err(refused)
    }

    /// Describes a credential that was verified.
    fn describe(
        &self,
        tables: &Governance,
        credential: Option<&Credential>,
    ) -> Result<v1::WhoAmIResponse, Reason> {
        let datacenter = self.registry.status().datacenter;
        let Some(Credential::Secret(text)) = credential else {
            let token = token_of(tables, &Holder::Token(ANONYMOUS.to_owned())).unwrap_or_default();
            return Ok(with_token(described("anonymous", &tables.anonymous(&datacenter)?), tables, token));
        };
        let secret = hash_secret(text);
        if let Some(token) = tables.token_with_secret(&secret) {
            let principal = tables.token(&secret, &datacenter)?;
            return Ok(with_token(described("token", &principal), tables, token.clone()));
        }
        if let Some(identities) = self.registry.access().identities().filter(|_| text.contains('.')) {
            return Ok(described("jwt", &*identities.identify(tables, text)?));
        }
        Ok(described("grant", &SignedGrant::check(text, tables)?.judge(tables)?.principal))
    }
}

/// Encodes a credential that this server has seen.
pub(super) fn used_credential(
    tables: &Governance,
    used: &UsedCredential,
    now: WallTime,
) -> v1::UsedCredential {
    let mut author = RequestAuthor::default();
    author.principal = used.subject.clone();
    author.credentials = vec![used.id.clone()];
    author.authority.clone_from(&used.authority);
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    v1::UsedCredential {
        grant_id: if let CredentialId::Grant(id) = &used.id { id.clone() } else { Vec::new().into() },
        subject: used.subject.to_string(),
        authority: text(used.authority.as_deref()),
        holder: text(tables.author_name(&author).as_deref()),
        expires_ms: used.expires.map(|time| time.0),
        used_ms: used.used.0,
        address: text(used.peer.as_deref()),
        expiring: used.is_expiring(now),
    }
}

/// Encodes a decision.
pub(super) fn explanation(decision: &Decision) -> v1::ExplainResponse {
    let refusal = decision.reason.row();
    v1::ExplainResponse {
        allowed: decision.allowed,
        code: refusal.map_or_default(|row| row.code.to_owned()),
        explanation: refusal.map_or_default(|row| row.meaning.to_owned()),
        rule: decision.rule.as_ref().map_or_default(ToString::to_string),
    }
}

/// Stored token, or one that has nothing but a policy or a role.
fn token_of(tables: &Governance, holder: &Holder) -> Option<Token> {
    let is_meant = |asked: &str, id: &str, name: &str| asked == name || asked.eq_ignore_ascii_case(id);
    let mut token = Token::default();
    match holder {
        Holder::Token(accessor) => match tables.tokens().get(&accessor.to_ascii_lowercase().into()) {
            Some(row) => token.clone_from(&row.content),
            None if accessor == ANONYMOUS => {}
            None => return None,
        },
        Holder::Policy(asked) => {
            let stored = tables.policies().iter().map(|(id, row)| (&**id, &*row.content.name));
            let (id, _) = stored.chain(BUILTIN_POLICIES).find(|(id, name)| is_meant(asked, id, name))?;
            token.links.policies = vec![id.into()];
        }
        Holder::Role(asked) => {
            let (id, _) = tables.roles().iter().find(|(id, row)| is_meant(asked, id, &row.content.name))?;
            token.roles = vec![id.clone()];
        }
    }
    Some(token)
}

fn with_links(tables: &Governance, content: Token) -> TokenWithLinks {
    TokenWithLinks::of(tables, &Arc::new(GovernanceRow { content, ..GovernanceRow::default() }))
}

fn described(kind: &str, principal: &Principal) -> v1::WhoAmIResponse {
    v1::WhoAmIResponse {
        kind: kind.to_owned(),
        name: principal.id.to_string(),
        expires_ms: principal.expires.map(|time| time.0),
        rules: texts(&principal.rules),
        ..v1::WhoAmIResponse::default()
    }
}

/// Adds what only a token has to a description.
fn with_token(described: v1::WhoAmIResponse, tables: &Governance, token: Token) -> v1::WhoAmIResponse {
    let teams = tables.teams_of(&token).map(|team| team.name.to_string()).collect();
    let TokenWithLinks { token, roles, policies, .. } = with_links(tables, token);
    let token = &token.content;
    let is_linked = |id: &str| {
        let mut links = roles.iter().map(|role| &role.content.links).chain([&token.links]);
        links.any(|links| links.policies.iter().any(|linked| **linked == *id))
    };
    let builtin =
        BUILTIN_POLICIES.into_iter().filter(|(id, _)| is_linked(id)).map(|(_, name)| name.to_owned());
    let mut policies: Vec<_> =
        policies.iter().map(|row| row.content.name.to_string()).chain(builtin).collect();
    policies.sort();
    v1::WhoAmIResponse {
        description: token.description.to_string(),
        teams,
        policies,
        roles: roles.iter().map(|row| row.content.name.to_string()).collect(),
        auth_method: token.origin.as_ref().map_or_default(|origin| origin.method.to_string()),
        ..described
    }
}

fn texts(rules: &RuleSet) -> Vec<String> {
    rules.rules().iter().map(ToString::to_string).collect()
}

fn refused(reason: Reason) -> Error {
    Rejection::Forbidden(Refusal { reason, principal: "".into(), need: None }.into()).into()
}
