//! Check that the mirror's token reads everything that is mirrored.
//!
//! Consul leaves out of a list what a token may not read. It says so only since 1.11, and never to a client
//! without a token. So the rules decide:
//! - Consul's authorizer (since 1.7), or else its default policy, says whether a prefix may be read in
//!   general.
//! - The token's policies show the exceptions within it. Reading them needs `acl = "read"`.
//! - Without that right, the authorizer can still prove that a whole prefix of keys may be written, and so be
//!   read.

use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use spine_core::access::{Access, NamePattern, Need, Resource, Rule, RuleSet};

use super::{Consul, header, policy};
use crate::{Error, Result, http, keys::PROBE};

/// Questions in one request to the authorizer. It accepts no more.
const QUESTIONS_MAX: usize = 64;

/// Rules of the mirror's token.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TokenRules {
    /// Consul has no access control.
    Unneeded,
    Known(Vec<Rule>),
    Unknown,
}

/// Token or role.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HolderWire {
    policies: Option<Vec<LinkWire>>,
    roles: Option<Vec<LinkWire>>,
    expanded_policies: Option<Vec<PolicyWire>>,
}

#[derive(Deserialize)]
struct LinkWire {
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PolicyWire {
    #[serde(default)]
    rules: String,
    datacenters: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct VerdictWire {
    #[serde(rename = "Allow")]
    is_allowed: bool,
}

/// Answer of Consul about a need, apart from the exceptions that only the token's policies show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Allowed,
    Denied,
    /// There is no authorizer, and names without a rule are denied.
    ByRules,
    /// There is no authorizer, and the default policy is unknown: Consul before 1.7.
    Unknown,
}

impl Consul {
    /// Fails unless the token meets these needs to read. Returns its rules.
    pub(super) async fn check_needs(&self, needs: &[Need]) -> Result<TokenRules> {
        let rules = self.token_rules().await?;
        if rules == TokenRules::Unneeded {
            return Ok(rules);
        }
        for needs in needs.chunks(QUESTIONS_MAX) {
            let verdicts = self.authorize(needs, &rules).await?;
            let mut answered = needs.iter().zip(verdicts);
            if let Some((need, _)) =
                answered.find(|(need, verdict)| !is_met(need, *verdict, &rules, self.token.is_some()))
            {
                return Err(self.refusal(need, &rules));
            }
        }
        Ok(rules)
    }

    /// True if the token is known to read all services with their intentions.
    pub(super) async fn reads_all_intentions(&self) -> Result<bool> {
        match self.check_needs(&[Need::all(Access::Read, Resource::Service)]).await {
            Ok(TokenRules::Unneeded) => Ok(true),
            Ok(TokenRules::Unknown) | Err(Error::Unusable(_)) => Ok(false),
            Ok(TokenRules::Known(_)) => {
                // Whoever reads a service reads its intentions, unless a rule denies that.
                let denies = |policy: &PolicyWire| {
                    let text = super::keys::compact(&policy.rules).to_ascii_lowercase().replace('"', "");
                    text.contains("intentions=deny") || text.contains("intentions:deny")
                };
                Ok(!self.policies().await?.iter().any(denies))
            }
            Err(error) => Err(error),
        }
    }

    fn refusal(&self, need: &Need, rules: &TokenRules) -> Error {
        Error::Unusable(if self.token.is_none() {
            format!(
                "without a token, the mirror can't be sure that it may {need}; set CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE"
            )
        } else if *rules == TokenRules::Unknown && need.resource == Resource::Key {
            format!(
                "the mirror can't be sure that its token may {need}; let the token write all these keys, or read them and its own \
                 rules (acl = \"read\")"
            )
        } else {
            format!(
                "the token may not {need}, or not all of them; give it that right. \
                 --no-services leaves out the services, and at the first start --prefix can select fewer keys"
            )
        })
    }

    async fn token_rules(&self) -> Result<TokenRules> {
        match self.policies().await {
            Err(Error::Refused { text, .. }) if text.contains("ACL support disabled") => {
                Ok(TokenRules::Unneeded)
            }
            Err(Error::Refused { status, .. }) if status == StatusCode::FORBIDDEN => Ok(TokenRules::Unknown),
            // Newer releases answer so without a token.
            Err(Error::Refused { text, .. }) if text.contains("token does not exist") => {
                Ok(TokenRules::Unknown)
            }
            Err(error) => Err(error),
            Ok(policies) => {
                let rules: Option<Vec<_>> =
                    policies.iter().map(|policy| policy::rules(&policy.rules)).collect();
                Ok(rules.map_or(TokenRules::Unknown, |rules| TokenRules::Known(rules.concat())))
            }
        }
    }

    /// Reads the policies of the token and of its roles that are valid in this datacenter.
    async fn policies(&self) -> Result<Vec<PolicyWire>> {
        let token: HolderWire = self.fetch("/v1/acl/token/self?expanded").await?;
        let mut policies = Vec::new();
        if let Some(expanded) = token.expanded_policies {
            policies = expanded;
        } else {
            let mut links = token.policies.unwrap_or_default();
            for LinkWire { id } in token.roles.unwrap_or_default() {
                let role: HolderWire = self.fetch(&format!("/v1/acl/role/{id}")).await?;
                links.extend(role.policies.unwrap_or_default());
            }
            for LinkWire { id } in links {
                policies.push(self.fetch(&format!("/v1/acl/policy/{id}")).await?);
            }
        }
        let is_local =
            |policy: &PolicyWire| policy.datacenters.as_ref().is_some_and(|named| !named.is_empty());
        if policies.iter().any(is_local) {
            // The nearest one is listed first.
            let all: Vec<String> = self.fetch("/v1/catalog/datacenters").await?;
            policies.retain(|policy| {
                !is_local(policy)
                    || policy.datacenters.iter().flatten().any(|named| Some(named) == all.first())
            });
        }
        Ok(policies)
    }

    async fn authorize(&self, needs: &[Need], rules: &TokenRules) -> Result<Vec<Verdict>> {
        let questions: Value = needs.iter().map(|need| question(need, rules)).collect();
        let request = self.request(Method::POST, "/v1/internal/acl/authorize");
        let response = request.body(questions.to_string()).send().await?;
        if matches!(
            response.status(),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED
        ) {
            let verdict = match header(&response, "x-consul-default-acl-policy") {
                Some("allow") => Verdict::Allowed,
                Some(_) => Verdict::ByRules,
                None => Verdict::Unknown,
            };
            response.bytes().await?;
            return Ok(vec![verdict; needs.len()]);
        }
        let answers: Vec<VerdictWire> = http::json(response).await?;
        let verdict = |number: usize| match answers.get(number) {
            Some(answer) if answer.is_allowed => Verdict::Allowed,
            Some(_) | None => Verdict::Denied,
        };
        Ok((0..needs.len()).map(verdict).collect())
    }
}

/// Question for the authorizer, which decides on single names. A name that nobody uses stands for a prefix.
fn question(need: &Need, rules: &TokenRules) -> Value {
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let (access, name) = match &need.names {
        NamePattern::Prefix(prefix) if need.resource == Resource::Key && *rules == TokenRules::Unknown => {
            ("write-prefix", text(prefix))
        }
        NamePattern::Prefix(prefix) => ("read", text(prefix) + PROBE),
        NamePattern::Exact(name) => ("read", text(name)),
        NamePattern::Range(range) => ("read", text(&range.start)),
    };
    json!({"Resource": need.resource.as_str(), "Segment": name, "Access": access})
}

fn is_met(need: &Need, verdict: Verdict, rules: &TokenRules, has_token: bool) -> bool {
    match (rules, verdict) {
        (TokenRules::Unneeded, _) | (TokenRules::Unknown, Verdict::Allowed) => true,
        (_, Verdict::Denied) | (TokenRules::Unknown, Verdict::Unknown) => false,
        // Spine in the place of Consul, with a grant. It tells a client with a credential when it filters a
        // list.
        (TokenRules::Unknown, Verdict::ByRules) => has_token,
        (TokenRules::Known(rules), _) => {
            let general = (verdict == Verdict::Allowed).then_some(Rule {
                resource: need.resource,
                names: NamePattern::ALL,
                access: Access::Read,
            });
            let rules = rules.iter().filter(|rule| rule.resource == need.resource);
            RuleSet::new(rules.cloned().chain(general)).is_ok_and(|rules| rules.evaluate(need).allowed)
        }
    }
}

#[cfg(test)]
mod tests {
    use spine_core::KeyRange;

    use super::{Verdict::*, *};

    #[test]
    fn a_prefix_must_be_readable_without_exception() {
        let need = Need::keys(Access::Read, &KeyRange::prefix("a/".into()));
        for (text, verdict, expected) in [
            (r#"key_prefix "a" { policy = "read" }"#, ByRules, true),
            (r#"key_prefix "a/b" { policy = "write" }"#, ByRules, false),
            (r#"key_prefix "" { policy = "deny" } key_prefix "a/" { policy = "list" }"#, Allowed, true),
            (r#"key_prefix "" { policy = "write" } key "a/b" { policy = "deny" }"#, Allowed, false),
            (r#"key_prefix "b/" { policy = "deny" }"#, Allowed, true),
            (r#"key_prefix "" { policy = "write" }"#, Denied, false),
            ("", Unknown, false),
        ] {
            let rules = TokenRules::Known(policy::rules(text).unwrap());
            assert_eq!(is_met(&need, verdict, &rules, true), expected, "{text}");
        }
        for (verdict, expected) in [(Allowed, true), (Denied, false), (ByRules, false), (Unknown, false)] {
            assert_eq!(is_met(&need, verdict, &TokenRules::Unknown, false), expected);
        }
    }
}
