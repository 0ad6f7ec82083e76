//! Consul's texts for requests that lack a right. Clients search for parts of them, such as `ACL not found`.

use bytes::Bytes;
use spine_core::{
    Dialect, GovernanceStatus, GovernanceStatusView,
    access::{Access, Mode, NamePattern, Need, Reason, Refusal, Resource},
};
use spine_registry::{
    read::Read,
    registry::{Context, Registry},
};

use super::error::Failure;

/// Text of a refusal.
pub(super) fn text(refusal: &Refusal) -> String {
    const ANONYMOUS: &str = "The anonymous token is used implicitly when a request does not specify a token.";
    match (refusal.reason, &refusal.need) {
        (Reason::UnknownCredential, _) => "ACL not found".into(),
        (Reason::NoCredential, Some(need)) => {
            format!("Permission denied: anonymous token lacks permission {}. {ANONYMOUS}", permission(need))
        }
        (Reason::NoCredential, None) => {
            format!("Permission denied: the request needs a token. {ANONYMOUS}")
        }
        (_, Some(need)) => format!(
            "Permission denied: token with AccessorID '{}' lacks permission {}",
            refusal.principal,
            permission(need)
        ),
        (
            reason @ (Reason::WrongSource
            | Reason::WrongDialect
            | Reason::WrongAddress
            | Reason::NoBindingRule
            | Reason::NoRule),
            None,
        ) => format!("Permission denied: {}", reason.row().map_or("refused", |row| row.meaning)),
        // Consul forgets such a token, so its clients expect this text.
        (reason, None) => format!("ACL not found: {}", reason.row().map_or("refused", |row| row.meaning)),
    }
}

/// Permission as in `'key:write' on "foo"`.
fn permission(need: &Need) -> String {
    let resource = match need.resource {
        Resource::Governance => "acl",
        other => other.as_str(),
    };
    let access = match need.access {
        Access::WriteOnly => Access::Write,
        access => access,
    };
    let permission = format!("'{resource}:{}'", access.as_str());
    if !need.resource.has_names() {
        return permission;
    }
    let name: &Bytes = match &need.names {
        NamePattern::Exact(name) | NamePattern::Prefix(name) => name,
        NamePattern::Range(range) => &range.start,
    };
    format!("{permission} on {:?}", String::from_utf8_lossy(name))
}

/// Failure with the reason that an operator needs to know: an unknown token can't be right before the first
/// one exists, and public discovery shows no keys.
pub(super) fn explained(failure: Failure, registry: &dyn Registry) -> Failure {
    match &failure {
        Failure::Forbidden(refusal)
            if refusal.reason == Reason::UnknownCredential
                && status(registry).is_some_and(|status| status.bootstrapped.is_none()) =>
        {
            Failure::NotBootstrapped
        }
        Failure::Forbidden(refusal)
            if refusal
                .need
                .as_ref()
                .is_some_and(|need| (need.resource, need.access) == (Resource::Key, Access::Read))
                && status(registry).is_some_and(|status| status.settings.has_public_discovery()) =>
        {
            Failure::KeysNotPublic(refusal.clone())
        }
        _ => failure,
    }
}

/// Policy for requests that no rule matches.
pub(super) fn default_policy(registry: &dyn Registry) -> &'static str {
    let allows = |status: GovernanceStatusView| {
        status.settings.mode == Mode::Open || status.settings.tokens_allow_by_default
    };
    if status(registry).is_none_or(allows) { "allow" } else { "deny" }
}

fn status(registry: &dyn Registry) -> Option<GovernanceStatusView> {
    let view = registry.newest_view(&Context::new(Dialect::Consul));
    Some(view.ask(&GovernanceStatus).ok()?.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_have_consuls_texts() {
        let key = || Some(Need::named(Access::Write, Resource::Key, "foo"));
        let acl = || Some(Need::unnamed(Access::Read, Resource::Governance));
        let cases = [
            (Reason::UnknownCredential, "", None, "ACL not found"),
            (
                Reason::NoCredential,
                "",
                acl(),
                "Permission denied: anonymous token lacks permission 'acl:read'. The anonymous token is used implicitly \
                 when a request does not specify a token.",
            ),
            (
                Reason::NoRule,
                "A",
                key(),
                "Permission denied: token with AccessorID 'A' lacks permission 'key:write' on \"foo\"",
            ),
            (Reason::Expired, "A", None, "ACL not found: the credential has expired"),
            (
                Reason::WrongAddress,
                "deploy",
                None,
                "Permission denied: the grant allows no instance at this address",
            ),
        ];
        for (reason, principal, need, expected) in cases {
            let refusal = Refusal { reason, principal: principal.into(), need };
            assert_eq!(text(&refusal), expected);
        }
    }
}
