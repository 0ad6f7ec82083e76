//! Invitations, identities and the cluster's CA in scripts. Secrets, keys and sealed forms are texts there.

use std::{error::Error, sync::Arc};

use bytes::Bytes;
use goldenscript::ArgumentConsumer;
use spine_core::{
    Query, ResealedKey, State,
    access::Creator,
    identity::{
        ClusterCa, ClusterCaStatus, Identity, IdentityChange, IdentityRole, Invitation, KeyHash, KeysChange,
        ListIdentities, ListInvitations, MemberKey, NewKeys, Newcomer, Recovery, ServerKeys,
    },
};

use super::{
    access::{DATACENTER, bytes, list, secret, time},
    parse::{expand, pos},
    show,
};

/// `identity CHANGE …`
pub(super) fn change(args: &mut ArgumentConsumer<'_>) -> Result<IdentityChange, Box<dyn Error>> {
    let text = |args: &mut ArgumentConsumer<'_>, key| bytes(&expand(args.take_key(key).unwrap_or("x")));
    Ok(match pos(args)? {
        "invite" => IdentityChange::Invite(invitation(args)?),
        "revoke_invitation" => IdentityChange::RevokeInvitation(Invitation::id_of(&secret(pos(args)?))),
        "revoke" => IdentityChange::Revoke { role: role(args)?, name: pos(args)?.into() },
        "set_ca" => {
            IdentityChange::SetCa(ClusterCa { generation: pos(args)?.parse()?, sealed: text(args, "sealed") })
        }
        "reseal_ca" => IdentityChange::ResealCa(ResealedKey {
            id: pos(args)?.into(),
            before: text(args, "before"),
            after: text(args, "after"),
        }),
        "enroll" => IdentityChange::Enroll { invitation: secret(pos(args)?), newcomer: newcomer(args)? },
        "return" => {
            IdentityChange::Return { newcomer: newcomer(args)?, policies: list(args.take_key("policies")) }
        }
        "register" => IdentityChange::RegisterServer {
            newcomer: newcomer(args)?,
            ca_generation: args.take_key("ca").unwrap_or("1").parse()?,
        },
        "revoke_operator" => {
            IdentityChange::RevokeOperator { name: pos(args)?.into(), kept_grants: kept_grants(args) }
        }
        "export" => IdentityChange::Export { name: pos(args)?.into(), services: list(args.next_pos()) },
        "keys" => IdentityChange::Keys(keys_change(args)?),
        other => return Err(format!("no change {other:?}").into()),
    })
}

/// `describe SERVER`, `recovery KEY [opens=A,B]`, `begin NEW-KEYS`, `restore NEW-KEYS`, `offer SERVER SEAL-KEY` or
/// `finish GENERATION`. New keys are `GENERATION SEAL-KEY [for=A,B] [recovery=KEY] [founding=SECRET] [root=KEY]`.
fn keys_change(args: &mut ArgumentConsumer<'_>) -> Result<KeysChange, Box<dyn Error>> {
    let hash = |name: &str| KeyHash(secret(name).0);
    let wrapped =
        |server: &str, id: &str| MemberKey { member: hash(server), id: id.into(), wrapped: bytes(id) };
    let recovery = |key: &str, ids: Vec<Arc<str>>| Recovery {
        public_key: bytes(&expand(key)),
        seal_keys: ids.into_iter().map(|id| (id.clone(), bytes(&id))).collect(),
    };
    let new_keys = |args: &mut ArgumentConsumer<'_>| {
        let (generation, id) = (pos(args)?.parse()?, pos(args)?);
        Ok::<_, Box<dyn Error>>(NewKeys {
            seal_key: id.into(),
            members: list(args.take_key("for")).iter().map(|server| wrapped(server, id)).collect(),
            ca: ClusterCa { generation, sealed: bytes(id) },
            recovery: args.take_key("recovery").map(|key| recovery(key, vec![id.into()])),
            root: args.take_key("root").map(|key| secret(key).0),
            founding: args.take_key("founding").map(secret),
            now: time("0")?,
        })
    };
    Ok(match pos(args)? {
        "describe" => {
            let name = pos(args)?;
            let keys = ServerKeys { wrapping_key: bytes(name), ..ServerKeys::default() };
            KeysChange::DescribeServer { name: name.into(), key: hash(name), keys }
        }
        "recovery" => KeysChange::SetRecovery(recovery(pos(args)?, list(args.take_key("opens")))),
        "begin" => KeysChange::BeginRotation(new_keys(args)?),
        "restore" => KeysChange::Restore(new_keys(args)?),
        "offer" => KeysChange::Offer(wrapped(pos(args)?, pos(args)?)),
        "finish" => KeysChange::FinishRotation(pos(args)?.parse()?),
        other => return Err(format!("no change of keys {other:?}").into()),
    })
}

/// `[keep=GRANT,…]`
fn kept_grants(args: &mut ArgumentConsumer<'_>) -> Vec<Bytes> {
    list(args.take_key("keep")).iter().map(|id| bytes(id)).collect()
}

fn role(args: &mut ArgumentConsumer<'_>) -> Result<IdentityRole, Box<dyn Error>> {
    let word = pos(args)?;
    let mut roles =
        [IdentityRole::Server, IdentityRole::Host, IdentityRole::Operator, IdentityRole::Cluster].into_iter();
    Ok(roles.find(|role| role.as_str() == word).ok_or("no such role")?)
}

/// `SECRET ROLE [names=N] [policies=A,B] [expires=TIME|never] [uses=N|any] [replaces=yes] [founding=yes]
/// [keep=GRANT,…] [exports=A,B] [at=TIME]`. By default it has one use, and expires at 3600.
fn invitation(args: &mut ArgumentConsumer<'_>) -> Result<Invitation, Box<dyn Error>> {
    let mut invitation = Invitation::default();
    invitation.secret = secret(pos(args)?);
    invitation.role = role(args)?;
    invitation.names = args.take_key("names").unwrap_or_default().into();
    invitation.policies = list(args.take_key("policies"));
    invitation.exports = list(args.take_key("exports"));
    let expires = args.take_key("expires").unwrap_or("3600");
    invitation.expires = (expires != "never").then(|| time(expires)).transpose()?;
    let uses = args.take_key("uses").unwrap_or("1");
    invitation.uses_max = (uses != "any").then(|| uses.parse()).transpose()?;
    invitation.replaces = args.take_key("replaces") == Some("yes");
    invitation.is_founding = args.take_key("founding") == Some("yes");
    invitation.kept_grants = kept_grants(args);
    invitation.created = time(args.take_key("at").unwrap_or("0"))?;
    Ok(invitation)
}

/// `ROLE NAME [key=K] [token=SECRET] [authority=KEY] [at=TIME]`. By default the key is the name. The accessor
/// id is `t-KEY`, and so is the secret by default.
fn newcomer(args: &mut ArgumentConsumer<'_>) -> Result<Newcomer, Box<dyn Error>> {
    let (role, name) = (role(args)?, pos(args)?);
    let key = args.take_key("key").unwrap_or(name);
    let accessor = format!("t-{key}");
    Ok(Newcomer {
        role,
        name: name.into(),
        key: KeyHash(secret(key).0),
        token: secret(args.take_key("token").unwrap_or(&accessor)),
        accessor: accessor.into(),
        authority_key: args.take_key("authority").map(|key| secret(key).0.to_vec().into()),
        datacenter: DATACENTER.into(),
        now: time(args.take_key("at").unwrap_or("0"))?,
    })
}

/// Answers `identities`, `invitations`, `cluster_ca`, `cluster_keys`, `credentials`, `refuses_server NAME` and
/// `check_identity CHANGE …`. Returns `None` for other questions.
pub(super) fn ask(
    state: &State,
    question: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<String>, Box<dyn Error>> {
    Ok(Some(match question {
        "identities" => show::answer(&ListIdentities.ask(state), |rows| show::lines(rows, show_identity)),
        "invitations" => show::answer(&ListInvitations.ask(state), |rows| show::lines(rows, show_invitation)),
        "cluster_ca" => show::answer(&ClusterCaStatus.ask(state), |view| {
            let ca =
                view.ca.as_ref().map_or("none".into(), |ca| format!("{} {:?}", ca.generation, ca.sealed));
            let (waiting, ca_key, seal_key) =
                (&view.waiting_for, &view.ca_key_known_to, &view.seal_key_known_to);
            format!("{ca} waits for {waiting:?}, known to {ca_key:?}, sealing key known to {seal_key:?}")
        }),
        "cluster_keys" => {
            let recovery = state.identities().recovery().map(|it| (&it.public_key, it.seal_keys.len()));
            let rotation = state.identities().rotation().map(|it| (&it.seal_key, it.members.len()));
            format!("recovery {recovery:?}, rotation {rotation:?}, last at {}", state.identities().rotated())
        }
        "refuses_server" => state.identities().refuses_server(pos(args)?).to_string(),
        "credentials" => credentials(state),
        "check_identity" => match state.check_identity_change(&change(args)?) {
            Ok(()) => "would be applied".into(),
            Err(rejection) => format!("would be refused {}", rejection.row().code),
        },
        _ => return Ok(None),
    }))
}

fn show_identity(row: &Identity) -> String {
    let key = String::from_utf8_lossy(&row.key.0).replace('\0', "");
    let ca =
        if row.role == IdentityRole::Server { format!(" ca={}", row.ca_generation) } else { String::new() };
    let revoked = if row.is_revoked { " revoked" } else { "" };
    let earlier: Vec<_> = row.predecessors.iter().map(|it| format!(" after {}", it.token)).collect();
    let earlier = earlier.concat();
    let exports = if row.exports.is_empty() { String::new() } else { format!(" exports={:?}", row.exports) };
    format!(
        "{} {} key={key} token={} invitation={:?}{ca}{earlier}{exports}{revoked}",
        row.role, row.name, row.token, row.invitation
    )
}

fn show_invitation(row: &Invitation) -> String {
    let uses_max = row.uses_max.map_or("any".into(), |uses| uses.to_string());
    let revoked = if row.is_revoked { " revoked" } else { "" };
    let by = made_by(row.creator.as_ref());
    format!("{} {} {:?} used {} of {uses_max}{by}{revoked}", row.id, row.role, row.names, row.uses)
}

fn made_by(creator: Option<&Creator>) -> String {
    creator.map_or_default(|it| format!(" by {:?} of {:?}", it.name, it.operator))
}

/// Tokens and authorities, with the root and the governance revision.
fn credentials(state: &State) -> String {
    let governance = state.governance();
    let root = governance.root_authority().map(|row| &row.content.name);
    let tokens = governance.tokens().iter().map(|(id, row)| {
        let links = &row.content.links;
        let nodes: Vec<_> =
            links.nodes.iter().map(|node| format!("{}@{}", node.node, node.datacenter)).collect();
        let by = made_by(row.content.creator.as_ref());
        format!("token {id} {:?} policies={:?} nodes={nodes:?}{by}", row.content.description, links.policies)
    });
    let authorities = governance.authorities().iter().map(|(name, row)| {
        let revoked = if row.content.is_revoked { " revoked" } else { "" };
        format!("authority {name} below {:?}{revoked}", row.content.parent)
    });
    let head = format!("revision {}, root {root:?}", governance.revision());
    [head].into_iter().chain(tokens).chain(authorities).collect::<Vec<_>>().join("\n")
}
