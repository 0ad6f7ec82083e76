//! Governance as a server is configured with it: the mode, the first management token and the root authority
//! of a new cluster.
//!
//! The leader of a new cluster sets the mode in its first entry, before any client's write. From then on the
//! replicated settings hold. A server that is configured more strictly than its cluster enforces its mode on its own
//! ports, because its operator relies on that protection.

use std::sync::Arc;

use spine_core::{
    AccessBootstrap, Command, Feature, GovernanceChange, GovernanceUpdate, Index, State, WallTime,
    access::{AccessSettings, AuthChange, Authority, Governance, Mode, SecretHash, Token},
};
use uuid::Uuid;

use crate::condition::root_key::RootKeyRequest;

/// Governance as configured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfiguredGovernance {
    /// Requests that need rights.
    pub mode: Mode,
    /// True if the mode `all` has public discovery.
    pub public_discovery: bool,
    /// True if the mode is only for a cluster that this server founds, because nobody has given it for this start.
    pub only_at_founding: bool,
    /// True if refusals are only counted and logged.
    pub dry_run: bool,
    /// First management token.
    pub management: Option<ManagementToken>,
    /// Public key of the root authority, Ed25519.
    pub root: Option<[u8; 32]>,
}

/// First management token, which may do everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManagementToken {
    /// Hash of its secret.
    pub secret: SecretHash,
    /// Accessor id, if this server creates the token: a random UUID.
    pub accessor: u128,
}

impl ConfiguredGovernance {
    /// Settings of a new cluster.
    pub fn settings(self) -> AccessSettings {
        let mut settings = AccessSettings::default();
        settings.mode = self.mode;
        settings.dry_run = self.dry_run;
        settings.public_discovery = self.public_discovery;
        settings
    }

    /// Settings that this server enforces on its own ports, whatever its cluster's mode is.
    pub fn least_settings(self) -> AccessSettings {
        if self.only_at_founding || self.dry_run { AccessSettings::default() } else { self.settings() }
    }

    /// Command that sets the mode of a new cluster with this feature level. `None` for the mode that it has anyway.
    pub(super) fn first_settings(self, level: u32) -> Option<Command> {
        // Founders that lack public discovery hide the services rather than show the keys.
        let public_discovery = self.public_discovery && level >= Feature::PublicDiscovery.level();
        let change = GovernanceChange::SetSettings(Self { public_discovery, ..self }.settings());
        (self.mode != Mode::Open).then(|| update(change))
    }

    /// Command that creates the first management token, if the cluster never had one. A token that was
    /// deleted isn't created again.
    pub(super) fn first_token(self, state: &State, now: WallTime) -> Option<Command> {
        let ManagementToken { secret, accessor } = self.management?;
        if !state.governance().lacks_first_token() {
            return None;
        }
        // A cluster with etcd's user `root` lets no client create it.
        let reset = Some(Governance::FIRST_RESET);
        let mut token = Token::default();
        token.accessor = Uuid::from_u128(accessor).to_string().into();
        token.secret = secret;
        token.description = "Initial Management Token".into();
        token.created = now;
        Some(update(GovernanceChange::Bootstrap(AccessBootstrap { token, reset })))
    }

    /// Command that registers the root authority, if the cluster never had an authority. A revoked one keeps
    /// its row, so this happens once.
    pub(super) fn first_authority(self, state: &State) -> Option<Command> {
        let key = self.root.filter(|_| state.governance().authorities().is_empty())?;
        Some(update(GovernanceChange::SetAuthority(Authority::root(key))))
    }

    /// True if a leader with this configuration has yet to create the first token or the root authority.
    pub fn is_pending(self, state: &State) -> bool {
        self.first_token(state, WallTime::default()).is_some() || self.first_authority(state).is_some()
    }

    /// Reason against a command that lowers the mode below that of this server: it would seem to work, and change
    /// nothing here.
    pub(crate) fn objection_to_lowering(self, state: &State, command: &Command) -> Option<Arc<str>> {
        let Command::Governance(update) = command else { return None };
        let settings = match &update.change {
            GovernanceChange::SetSettings(settings) => settings,
            GovernanceChange::Auth(AuthChange::Disable) => &AccessSettings::default(),
            _ => return None,
        };
        let is_lowered = state.governance().settings().content.is_stricter_than(settings);
        (is_lowered && self.least_settings().is_stricter_than(settings)).then(|| {
            let text = format!(
                "this server has --governance {}, and would go on enforcing that; first restart the servers without \
                 that option",
                self.mode.as_str()
            );
            text.into()
        })
    }
}

/// Command that replaces the key of the root authority, as most voters request. `None` if another change was
/// faster.
pub(super) fn replaced_root(state: &State, request: Option<RootKeyRequest>) -> Option<Command> {
    let RootKeyRequest { key, replaces } = request?;
    let governance = state.governance();
    let root = governance.root_authority();
    let is_current = root.map_or(Index(0), |root| root.modify_index) == replaces;
    if !is_current || root.is_some_and(|root| root.content.key == key[..]) {
        return None;
    }
    let authority = governance.root_with_key(key);
    // A revoked authority may have had the key. A refused command would be proposed again and again.
    governance.clone().set_authority(state.index(), authority.clone()).ok()?;
    Some(update(GovernanceChange::SetAuthority(authority)))
}

pub(super) fn update(change: GovernanceChange) -> Command {
    Command::Governance(Box::new(GovernanceUpdate::always(change)))
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, RULES_KNOWN};

    use super::*;
    use crate::leader::applied::apply;

    fn configured(mode: Mode) -> ConfiguredGovernance {
        ConfiguredGovernance { mode, ..ConfiguredGovernance::default() }
    }

    fn in_mode(mode: Mode, dry_run: bool) -> State {
        let mut state = State::new();
        apply(&mut state, Command::RulesRaise(RULES_KNOWN));
        let governance = ConfiguredGovernance { dry_run, ..configured(mode) };
        governance.first_settings(RULES_KNOWN).into_iter().for_each(|command| apply(&mut state, command));
        state
    }

    #[test]
    fn a_server_objects_only_to_a_lower_mode_than_it_was_given() {
        let switch = |mode| update(GovernanceChange::SetSettings(configured(mode).settings()));
        let (strict, in_all) = (configured(Mode::Writes), in_mode(Mode::All, false));
        assert!(strict.objection_to_lowering(&in_all, &switch(Mode::Open)).is_some());
        assert_eq!(strict.objection_to_lowering(&in_all, &switch(Mode::Writes)), None);
        let founder = ConfiguredGovernance { only_at_founding: true, ..strict };
        assert_eq!(founder.objection_to_lowering(&in_all, &switch(Mode::Open)), None);
        let in_open = in_mode(Mode::Open, false);
        assert_eq!(
            configured(Mode::All).objection_to_lowering(&in_open, &switch(Mode::Writes)),
            None,
            "it rises"
        );
    }

    #[test]
    fn founders_without_public_discovery_begin_in_the_mode_all() {
        let default = ConfiguredGovernance { public_discovery: true, ..configured(Mode::All) };
        let level = Feature::PublicDiscovery.level();
        assert_eq!(default.first_settings(level - 1), configured(Mode::All).first_settings(level));
        assert_eq!(
            default.first_settings(level),
            Some(update(GovernanceChange::SetSettings(default.settings())))
        );
    }

    #[test]
    fn the_first_token_is_created_once_and_never_again_after_its_deletion() {
        let governance = ConfiguredGovernance {
            management: Some(ManagementToken { secret: SecretHash([7; 32]), accessor: 1 }),
            ..configured(Mode::Writes)
        };
        let mut state = in_mode(Mode::Writes, false);
        let command = governance.first_token(&state, WallTime(0)).expect("it is due");
        apply(&mut state, command);
        let accessor: Arc<str> = "00000000-0000-0000-0000-000000000001".into();
        assert!(state.governance().tokens().contains(&accessor));
        apply(&mut state, update(GovernanceChange::RemoveToken(accessor)));
        assert!(state.governance().tokens().is_empty());
        assert_eq!(governance.first_token(&state, WallTime(0)), None);
    }

    #[test]
    fn the_root_authority_is_registered_once_and_never_again_after_its_revocation() {
        let governance = ConfiguredGovernance { root: Some([7; 32]), ..configured(Mode::Writes) };
        let mut state = in_mode(Mode::Writes, false);
        let command = governance.first_authority(&state).expect("it is due");
        apply(&mut state, command);
        let root = state.governance().authorities().get(&"root".into()).expect("it exists");
        assert_eq!(&root.content.key[..], [7; 32]);
        apply(&mut state, update(GovernanceChange::RevokeAuthority("root".into())));
        assert_eq!(governance.first_authority(&state), None);
    }

    #[test]
    fn the_root_key_is_replaced_once_as_requested() {
        let key = |byte: u8| [byte; 32];
        let replace = |state: &State, byte, replaces| {
            let request = RootKeyRequest { key: key(byte), replaces };
            replaced_root(state, Some(request))
        };
        let root = |state: &State| state.governance().root_authority().cloned().expect("it exists");
        let mut state = in_mode(Mode::Writes, false);
        assert_eq!(replaced_root(&state, None), None);
        let first = replace(&state, 1, Index(0)).expect("a cluster without a root gets one");
        apply(&mut state, first);
        let begun = root(&state).modify_index;
        assert_eq!(replace(&state, 1, begun), None, "it is in force");
        assert_eq!(replace(&state, 2, Index(0)), None, "it was requested before the first one");
        let second = replace(&state, 2, begun).expect("it is due");
        apply(&mut state, second);
        assert_eq!(root(&state).content.key[..], key(2));
        apply(&mut state, update(GovernanceChange::RevokeAuthority("root".into())));
        let third = replace(&state, 3, Index(0)).expect("a revoked root is replaced by another one");
        apply(&mut state, third);
        assert_eq!(&*root(&state).content.name, "root-2");
    }
}
