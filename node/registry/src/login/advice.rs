//! Mistakes in auth methods and binding rules that would otherwise show only when somebody logs in.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use spine_core::access::{AuthMethod, BindingRule, Governance};
use spine_model::filter::{Filter, JWT_IDENTITY};
use tokio::time::timeout;

use super::{
    Identities, NOTATION, binding,
    method::{JwtConfig, KeySource, MethodConfig},
};
use crate::access::IdentityError;

/// Time for which the write of an auth method waits for its provider. The response must reach a client with the
/// default deadline.
const TRIED_WITHIN: Duration = Duration::from_secs(2);

impl Identities {
    /// Asks the provider of a method that was just written. Returns a warning if logins would fail.
    pub async fn try_provider(&self, method: &AuthMethod) -> Option<String> {
        let config = MethodConfig::parse(method, self.notation).ok()?;
        let trying = async {
            match &config {
                MethodConfig::Oidc(config) => {
                    let provider = self.providers.discover_anew(&config.provider).await?;
                    provider.check_issuer(config)?;
                    self.keys.try_address(&provider.keys).await
                }
                MethodConfig::Jwt(JwtConfig { source: KeySource::Remote(address), .. }) => {
                    self.keys.try_address(address).await
                }
                MethodConfig::Jwt(_) | MethodConfig::Kubernetes(_) => Ok::<_, IdentityError>(()),
            }
        };
        match timeout(TRIED_WITHIN, trying).await {
            Ok(tried) => {
                tried.err().map(|error| format!("the auth method is stored, but logins would fail: {error}"))
            }
            Err(_) => Some(format!(
                "the auth method is stored, but its provider hasn't answered within {TRIED_WITHIN:?}"
            )),
        }
    }
}

/// Warnings about a rule: a role or a policy that doesn't exist, and names that its auth method doesn't map.
pub fn rule_warnings(governance: &Governance, rule: &BindingRule) -> Vec<String> {
    let missing = binding::missing_link(governance, rule)
        .map(|link| format!("{link}, so the rule gives nothing until it is created"));
    let unmapped = Selector::read(governance, rule).map_or_default(|it| it.unmapped());
    let unmapped = unmapped
        .into_iter()
        .map(|name| format!("the auth method maps no claim to {name}, so nobody has that"));
    missing.into_iter().chain(unmapped).collect()
}

/// Reason why a rule selects everybody although it has a selector. `None` if it doesn't.
pub fn selects_everybody(governance: &Governance, rule: &BindingRule) -> Option<String> {
    let selector = Selector::read(governance, rule)?;
    let of_nobody = json!({ "value": {}, "list": {} });
    selector.filter.result_for_all(&|map, name| !selector.is_mapped(map, name), &of_nobody)?.then(|| {
        format!(
            "it selects everybody, because the auth method maps no claim to {}",
            selector.unmapped().join(" or ")
        )
    })
}

/// Claim, such as `value.team`, whose absence passes a comparison that is meant to keep some holders out. `None` if the
/// rule refuses holders without each such claim, or says that it admits them.
pub fn unrequired_claim(governance: &Governance, rule: &BindingRule) -> Option<String> {
    let Selector { filter, .. } = Selector::read(governance, rule)?;
    let of_nobody = json!({ "value": {}, "list": {} });
    let is_required = |claim: (&str, &str)| {
        binding::is_in_name(rule, claim.0, claim.1)
            || filter.result_for_all(&|map, name| (map, name) == claim, &of_nobody) == Some(false)
    };
    let (map, name) = filter.entries_excluded_blindly().into_iter().find(|claim| !is_required(*claim))?;
    Some(format!("{map}.{name}"))
}

/// Ids of the stored rules that [select everybody](selects_everybody), with the reasons.
pub fn rules_for_everybody(governance: &Governance) -> impl Iterator<Item = (&Arc<str>, String)> {
    governance
        .binding_rules()
        .iter()
        .filter_map(|(id, row)| Some((id, selects_everybody(governance, &row.content)?)))
}

/// Selector of a rule for JWTs, with its auth method.
struct Selector {
    filter: Filter,
    method: MethodConfig,
}

impl Selector {
    fn read(governance: &Governance, rule: &BindingRule) -> Option<Self> {
        let method = governance.auth_methods().get(&rule.method).filter(|_| !rule.selector.is_empty())?;
        let method =
            MethodConfig::parse(&method.content, NOTATION).ok().filter(|it| it.claims().is_some())?;
        let filter = Filter::compile_stored(&rule.selector, &JWT_IDENTITY).ok()?.with_missing_as_empty();
        Some(Self { filter, method })
    }

    fn is_mapped(&self, map: &str, name: &str) -> bool {
        self.method.claims().is_some_and(|config| {
            let mappings = if map == "list" { &config.list_claim_mappings } else { &config.claim_mappings };
            mappings.values().any(|mapped| mapped == name)
        })
    }

    fn unmapped(&self) -> Vec<String> {
        let entries = self.filter.entries().into_iter().filter(|(map, name)| !self.is_mapped(map, name));
        let mut names: Vec<_> = entries.map(|(map, name)| format!("{map}.{name}")).collect();
        names.sort();
        names.dedup();
        names
    }
}

impl MethodConfig {
    /// Mappings of the claims. `None` for Kubernetes, whose fields are fixed.
    fn claims(&self) -> Option<&JwtConfig> {
        match self {
            Self::Jwt(config) => Some(config),
            Self::Oidc(config) => Some(&config.jwt),
            Self::Kubernetes(_) => None,
        }
    }
}
