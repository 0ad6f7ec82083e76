//! Revocation of a token or a grant.

use std::sync::Arc;

use bytes::Bytes;
use spine_core::{
    Command, GovernanceChange, GovernanceTables, GovernanceUpdate, GrantRevocation, NewestAuditRecords,
    ReadableTables, WallTime,
    access::{ANONYMOUS, CredentialId, Governance},
};
use spine_registry::{Error, access::hash_secret, shell};

use super::{Change, Plan, Write};
use crate::{
    page::{Line, code, quiet, strong, text, time},
    pages::parts::excerpt,
    visit::Visit,
};

const CONSEQUENCE: &str = "Programs that use it can't register or report any more, so their instances may fail. \
                           This can't be undone.";

/// Grant that was seen in use.
pub(crate) struct KnownGrant {
    /// ID of its last block.
    pub(crate) id: Bytes,
    pub(crate) subject: Arc<str>,
    pub(crate) authority: Option<Arc<str>>,
    pub(crate) used: WallTime,
    pub(crate) expires: Option<WallTime>,
    pub(crate) is_revoked: bool,
}

/// Grants are signed offline. So a server knows only those that it has checked, and those in the newest changes.
pub(crate) fn known_grants(visit: &Visit, tables: &Governance) -> Result<Vec<KnownGrant>, Error> {
    let block = |id: &CredentialId| if let CredentialId::Grant(id) = id { Some(id.clone()) } else { None };
    let recorded = visit.ask(&NewestAuditRecords { before: None })?.rows.into_iter().filter_map(|record| {
        let author = &record.author;
        Some(KnownGrant {
            id: block(author.credentials.last()?)?,
            subject: author.principal.clone(),
            authority: author.authority.clone(),
            used: record.wall,
            expires: author.expires,
            is_revoked: author.credentials.iter().any(|id| !tables.accepts(id, author.authority.as_ref())),
        })
    });
    let checked = visit.site.registry.access().used_credentials(tables).into_iter().filter_map(|it| {
        let (id, subject, authority) = (block(&it.id)?, it.subject, it.authority);
        Some(KnownGrant { id, subject, authority, used: it.used, expires: it.expires, is_revoked: false })
    });
    let mut all: Vec<_> = recorded.chain(checked).collect();
    // An order by the last use would move the rows under the visitor's pointer.
    all.sort_by(|a, b| (&a.subject, &a.id, b.used).cmp(&(&b.subject, &b.id, a.used)));
    all.dedup_by(|a, b| a.id == b.id);
    Ok(all)
}

pub(super) fn grant(visit: &Visit, id: &Bytes) -> Result<Plan, Error> {
    let tables = visit.ask(&GovernanceTables)?;
    let command = shell::spine("grant revoke", &[&hex::encode(id)], &[]);
    if tables.is_revoked(id) {
        return Ok(Plan::impossible("This grant is revoked already."));
    }
    let Some(grant) = known_grants(visit, &tables)?.into_iter().find(|grant| grant.id == *id) else {
        return Ok(Plan::impossible(format!(
            "This server hasn't seen that grant lately. To revoke it, run: {command}"
        )));
    };
    let subject = [
        text("All servers refuse the grant of"),
        strong(excerpt(&grant.subject)),
        text("and all grants that were narrowed from it."),
    ];
    let credential = CredentialId::Grant(id.clone());
    let holder = tables.holder_name(&credential, &grant.subject, grant.authority.as_ref());
    let is_own = visit.view.sender_name().is_some_and(|name| *name == *holder);
    // The audit trail may name an earlier end than the block's own. Without an end the revocation is kept for ever.
    let checked = visit.site.registry.access().used_credentials(&tables);
    let expires = checked.iter().find(|it| it.id == credential).and_then(|it| it.expires);
    let revocation =
        GrantRevocation { ids: vec![id.clone()], expires: expires.filter(|end| *end > visit.view.wall()) };
    let update = GovernanceUpdate::always(GovernanceChange::RevokeGrants(revocation));
    Ok(Plan::from(Change {
        effect: vec![
            subject.into(),
            [text("It was last seen"), time(visit, grant.used)].into(),
            text(CONSEQUENCE).into(),
        ],
        warnings: Vec::from_iter(
            is_own.then(|| "You are logged in under this name, so this may end your login.".to_owned()),
        ),
        command,
        // A grant never changes.
        version: 0,
        remark: None,
        button: "Revoke the grant",
        write: Write::Command(Command::Governance(update.into())),
    }))
}

pub(super) fn token(visit: &Visit, accessor: &str) -> Result<Plan, Error> {
    let tables = visit.ask(&ReadableTables)?;
    let Some(row) = tables.tokens().get(&accessor.into()).filter(|_| accessor != ANONYMOUS) else {
        return Ok(Plan::impossible("There is no such token to revoke."));
    };
    if visit
        .view
        .context()
        .credential
        .as_ref()
        .is_some_and(|own| hash_secret(own.secret()) == row.content.secret)
    {
        return Ok(Plan::impossible(
            "You are logged in with this token. Log in with another one to revoke it.",
        ));
    }
    // Its removal would end the identity, and all grants that an operator has signed.
    if let Some(owner) = tables.identities().with_token(&row.content.accessor) {
        let (role, name) = (owner.role.as_str(), &*owner.name);
        return Ok(Plan::impossible(format!(
            "This token is the identity of the {role} {name}. This command revokes it, and says what ends with it: {}",
            shell::spine("identity revoke", &[role, name], &[])
        )));
    }
    let (id, records) =
        (CredentialId::Token(accessor.into()), visit.ask(&NewestAuditRecords { before: None })?.rows);
    let last_use: Line = match records.iter().find(|record| record.author.credentials.contains(&id)) {
        Some(record) => [text("Its last change was"), time(visit, record.wall)].into(),
        None => quiet("It has made none of the newest changes. Reads and heartbeats aren't recorded.").into(),
    };
    let subject =
        [text("All servers refuse the token"), strong(excerpt(&row.content.description)), code(accessor)];
    Ok(Plan::from(Change {
        effect: vec![subject.into(), last_use, text(CONSEQUENCE).into()],
        warnings: Vec::new(),
        command: shell::spine("token delete", &[accessor], &[]),
        version: row.modify_index.0,
        remark: None,
        button: "Revoke the token",
        write: Write::TokenRemoval(accessor.to_owned(), row.modify_index),
    }))
}
