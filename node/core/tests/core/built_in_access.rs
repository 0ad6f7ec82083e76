//! Parts of access control that every cluster has, and that the APIs show.

use std::collections::BTreeSet;

use spine_core::access::{
    Access, Authority, BUILTIN_POLICIES, LoginSecret, Mode, PolicyTemplate, Resource, Secrecy, SecretHash,
    Token, builtin_policies,
};

use crate::script::access::with;

#[test]
fn secrets_need_rights_in_the_mode_writes_and_other_answers_only_in_the_mode_all() {
    for (secrecy, expected) in [
        (Secrecy::Public, [false, false, false]),
        (Secrecy::Governed, [false, false, true]),
        (Secrecy::Secret, [false, true, true]),
    ] {
        let modes = [Mode::Open, Mode::Writes, Mode::All];
        assert_eq!(modes.map(|mode| mode.restricts(secrecy)), expected, "{secrecy:?}");
    }
}

#[test]
fn built_in_policies_are_shown_with_their_names_and_rules() {
    let policies = builtin_policies();
    assert_eq!(policies.each_ref().map(|policy| (&*policy.id, &*policy.name)), BUILTIN_POLICIES);
    assert!(policies.iter().all(|policy| policy.description.starts_with("Built in")));
    let allows = |access, resource| policies.each_ref().map(|it| it.rules.allows(access, resource, b"a"));
    assert_eq!(allows(Access::Read, Resource::Key), [true, true]);
    assert_eq!(allows(Access::Write, Resource::Key), [true, false]);
    assert_eq!(allows(Access::Read, Resource::Secret), [true, false]);
}

#[test]
fn each_template_has_a_description_of_its_own() {
    assert_eq!(
        BTreeSet::from(PolicyTemplate::ALL.map(PolicyTemplate::purpose)).len(),
        PolicyTemplate::ALL.len()
    );
}

#[test]
fn the_first_authority_is_called_root() {
    assert_eq!(&*Authority::root([1; 32]).name, "root");
}

#[test]
fn a_login_sees_its_own_secret_and_no_other() {
    let [own, other] = [1, 2].map(|byte| LoginSecret { secret: SecretHash([byte; 32]), expires: None });
    let seen = with(|token: &mut Token| token.logins = vec![own, other]).of_secret(&own.secret);
    assert_eq!((seen.secret, seen.logins), (own.secret, Vec::new()));
}
