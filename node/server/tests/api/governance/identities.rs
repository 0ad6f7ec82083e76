//! With identities, changes of governance need a credential in the mode `open` and in a dry run, too.

use spine_core::{
    access::{AuthChange, Authority, GLOBAL_MANAGEMENT, UserChange},
    identity::{IdentityChange, IdentityRole, Invitation, KeyHash, Newcomer},
};

use super::*;
use crate::without_credential::send;

/// Records the server `n1`, whose token has the secret `server`.
async fn give_identity(governed: &Governed) {
    let newcomer = Newcomer {
        role: IdentityRole::Server,
        name: "n1".into(),
        key: KeyHash([1; 32]),
        accessor: "server".into(),
        token: hash_secret("server"),
        authority_key: None,
        datacenter: "dc1".into(),
        now: WallTime(0),
    };
    let change = IdentityChange::RegisterServer { newcomer, ca_generation: 1 };
    governed.apply(Command::Identity(Box::new(change))).await;
}

fn invitation(role: IdentityRole) -> Command {
    let mut invitation = Invitation::default();
    invitation.secret = hash_secret("invitation");
    invitation.id = Invitation::id_of(&invitation.secret);
    (invitation.role, invitation.expires, invitation.uses_max) = (role, Some(WallTime(1_000)), Some(1));
    Command::Identity(Box::new(IdentityChange::Invite(invitation)))
}

fn changes() -> Vec<Command> {
    let mut token = Token::default();
    (token.accessor, token.secret) = ("new".into(), hash_secret("new"));
    token.links.policies = vec![GLOBAL_MANAGEMENT.into()];
    let changes = [
        GovernanceChange::SetAuthority(Authority::root([2; 32])),
        GovernanceChange::SetToken(token),
        GovernanceChange::RemovePolicy("other".into()),
        GovernanceChange::Auth(AuthChange::User("root".into(), UserChange::Add(None))),
        GovernanceChange::SetSettings(AccessSettings::default()),
    ];
    let changes = changes.map(|change| Command::Governance(Box::new(GovernanceUpdate::always(change))));
    [invitation(IdentityRole::Server), invitation(IdentityRole::Operator)]
        .into_iter()
        .chain(changes)
        .collect()
}

async fn is_forbidden(governed: &Governed, cx: &Context, command: Command) -> bool {
    let result = governed.local.propose(cx, command).await;
    matches!(result, Err(Error::Refused(Rejection::Forbidden(_))))
}

#[tokio::test]
async fn with_identities_only_a_credential_changes_governance_in_any_mode() {
    for (mode, dry_run) in [(Mode::Open, false), (Mode::Writes, true), (Mode::All, true)] {
        let governed = Governed::start(mode, dry_run).await;
        let nobody = Context::new(Dialect::Native);
        assert!(!is_forbidden(&governed, &nobody, changes().remove(2)).await, "there is no identity yet");
        give_identity(&governed).await;
        governed.token("narrow", "app/").await;
        for cx in [nobody.clone(), client("forged"), client("narrow")] {
            for command in changes() {
                assert!(is_forbidden(&governed, &cx, command.clone()).await, "{mode:?}: {command:?}");
            }
        }
        assert_eq!(send(&governed, "PUT", "/v1/snapshot", "").await.0, StatusCode::FORBIDDEN);
        assert_ne!(send(&governed, "PUT", "/v1/acl/bootstrap", "").await.0, StatusCode::OK);

        // Everything else is as open as before.
        assert_eq!(send(&governed, "PUT", "/v1/kv/a", "1").await.0, StatusCode::OK);
        assert!(governed.local.newest_view(&nobody).ask(&WholeState).is_ok());

        governed.catalog_token("acl", &[(Access::Write, Resource::Governance, "")]).await;
        assert!(is_forbidden(&governed, &client("acl"), invitation(IdentityRole::Server)).await);
        for command in changes() {
            assert!(!is_forbidden(&governed, &client("server"), command.clone()).await, "{command:?}");
        }
    }
}
