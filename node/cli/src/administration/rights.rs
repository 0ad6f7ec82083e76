//! `spine whoami` and `spine can`: who holds a credential, and what it allows.

use clap::{
    Args,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use serde::Serialize;
use spine_client::{
    Client,
    proto::{self as v1, explain_for_request::Holder},
};
use spine_core::{
    WallTime,
    access::{ANONYMOUS, Access, Mode, Need, PublicDiscovery, Resource, RuleSet},
};
use spine_grant::GrantToken;

use super::{UUID_CHARS, files::text_or_file, verdict};
use crate::{
    Connection, Printing, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
};

/// Show who you are to the cluster.
#[derive(Args, Debug)]
pub struct Whoami {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Serialize)]
struct Identity {
    kind: String,
    name: String,
    description: String,
    auth_method: String,
    policies: Vec<String>,
    roles: Vec<String>,
    teams: Vec<String>,
    expires: Option<String>,
    rules: Vec<String>,
}

impl Whoami {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let v1::WhoAmIResponse {
            kind,
            name,
            description,
            policies,
            roles,
            auth_method,
            expires_ms,
            rules,
            teams,
        } = self.connection.client(streams).await?.governance.who_am_i().await?;
        let expires = expires_ms.map(|time| WallTime(time).to_string());
        let identity =
            Identity { kind, name, description, auth_method, policies, roles, teams, expires, rules };
        print_report(streams, self.printing.output, &identity)
    }
}

impl Report for Identity {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = facts([
            ("kind", &self.kind),
            ("name", &self.name),
            ("description", &self.description),
            ("auth method", &self.auth_method),
            ("policies", &self.policies.join(", ")),
            ("roles", &self.roles.join(", ")),
            ("teams", &self.teams.join(", ")),
            ("expires", &self.expires.clone().unwrap_or_default()),
        ]);
        facts.extend(self.rules.iter().map(|rule| Fact::new("rule", rule)));
        facts
    }
}

/// Say whether a credential allows an access, and by which rule. Or list all who have it.
#[derive(Args, Debug)]
#[command(
    override_usage = "spine can [OPTIONS] <WHO> <ACCESS> <RESOURCE> [NAME]\n       spine can [OPTIONS] --who <ACCESS> <RESOURCE> [NAME]"
)]
pub struct Can {
    /// me, anonymous, policy:NAME, role:NAME, the accessor ID of a token, or a credential: a token's secret, a
    /// grant or a JWT. @FILE or - reads it, so that it isn't in the list of processes
    #[arg(required_unless_present = "everybody")]
    who: Option<GrantToken>,
    /// Access
    #[arg(value_parser = ACCESSES, required_unless_present = "everybody")]
    access: Option<String>,
    /// Kind of item
    #[arg(value_parser = resource_parser(), required_unless_present = "everybody")]
    resource: Option<String>,
    /// Name of the item. Leave it out for a resource without names, such as operator
    name: Option<String>,
    /// List all who have this access, or can give it. A name that ends in / or * is a prefix
    #[arg(long = "who", num_args = 2..=3, value_names = ["ACCESS", "RESOURCE", "NAME"], conflicts_with_all = ["who", "by_rules"])]
    everybody: Option<Vec<String>>,
    /// Answer by the rules alone, as the mode all does, whatever the present mode allows
    #[arg(long)]
    by_rules: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

/// Key that public discovery shows.
const PUBLIC_KEY: &[u8] = b"services/x";
const ACCESSES: [&str; 3] = ["read", "list", "write"];

/// Also takes `acl`, which is the word of policies for the resource `governance`.
fn resource_parser() -> impl TypedValueParser<Value = String> {
    let known = Resource::ALL.map(|resource| PossibleValue::new(resource.as_str()));
    let words = PossibleValuesParser::new(known.into_iter().chain([PossibleValue::new("acl").hide(true)]));
    words.map(|word| if word == "acl" { Resource::Governance.as_str().to_owned() } else { word })
}

#[derive(Serialize)]
struct Decision {
    allowed: bool,
    /// Code of the refusal by the credential's rules, such as `expired`.
    code: String,
    reason: String,
    /// Rule that decided.
    rule: String,
    /// Stored policies with that rule.
    policies: Vec<String>,
}

impl Can {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let (question, access, resource) = self.question()?;
        if self.everybody.is_some() {
            return super::who_can::run(
                question,
                access,
                resource,
                &self.connection,
                self.printing.output,
                streams,
            )
            .await;
        }
        let client = self.connection.client(streams).await?;
        let v1::ExplainForResponse { decision, policies } =
            self.ask(&client, question.clone(), streams).await?;
        let missing = || Failure::NotFound("there is no such token, policy or role".to_owned());
        let v1::ExplainResponse { allowed, code, explanation, rule } = decision.ok_or_else(missing)?;
        let mut decision = Decision { allowed, code, reason: explanation, rule, policies };
        if !allowed && !self.by_rules {
            let status = client.governance.status().await?;
            if let Some(waiver) = waiver(&status, access, resource) {
                writeln!(
                    streams.err,
                    "warning: the mode all would refuse this; --by-rules gives its answer"
                )?;
                decision.allowed = true;
                decision.reason = format!("{waiver}; otherwise {}", decision.reason);
            } else if status.public_discovery()
                && !decision.rule.starts_with(Access::Deny.as_str())
                && is_public(&client, question, access, resource).await
            {
                decision.allowed = true;
                decision.reason = format!("public discovery shows this; otherwise {}", decision.reason);
            }
        }
        print_report(streams, self.printing.output, &decision)?;
        verdict(decision.allowed)
    }

    fn question(&self) -> Result<(v1::ExplainRequest, Access, Resource), Failure> {
        let given = [&self.access, &self.resource, &self.name].into_iter().flatten();
        let mut words = self.everybody.iter().flatten().chain(given).map(String::as_str);
        let access = words.next().filter(|word| ACCESSES.contains(word)).and_then(Access::parse);
        let access = access.ok_or_else(|| Failure::Usage("the access is read, list or write".into()))?;
        let resource = words.next().and_then(Resource::parse).ok_or_else(|| {
            Failure::Usage(format!(
                "the resource is one of {}",
                Resource::ALL.map(Resource::as_str).join(", ")
            ))
        })?;
        let name = words.next();
        if resource.has_names() && name.is_none() {
            return Err(Failure::Usage(format!("name the {} after its kind", resource.as_str())));
        }
        let name = name.unwrap_or_default();
        let is_prefix = self.everybody.is_some() && name.ends_with(['/', '*']);
        let name = name.strip_suffix('*').filter(|_| is_prefix).unwrap_or(name).to_owned().into();
        let question = v1::ExplainRequest {
            access: access.as_str().into(),
            resource: resource.as_str().into(),
            name,
            is_prefix,
        };
        Ok((question, access, resource))
    }

    /// Asks what the rules of the credential say, whatever the mode is.
    async fn ask(
        &self,
        client: &Client,
        question: v1::ExplainRequest,
        streams: &mut Streams<'_>,
    ) -> Result<v1::ExplainForResponse, Failure> {
        let who = text_or_file(self.who.as_ref().map_or_default(|who| who.as_str().to_owned()), streams)?;
        let who = who.trim();
        let of_sender = |decision| v1::ExplainForResponse { decision: Some(decision), policies: Vec::new() };
        let holder = match who.split_once(':') {
            Some(("policy", name)) => Holder::Policy(name.to_owned()),
            Some(("role", name)) => Holder::Role(name.to_owned()),
            _ if who.is_empty() => return Err(Failure::Usage("the credential is empty".to_owned())),
            _ if who == "anonymous" => Holder::Token(ANONYMOUS.to_owned()),
            _ if who == "me" => {
                return Ok(of_sender(client.governance.explain_with(question).await?));
            }
            _ => {
                let holder = self.connection.clone().with_token(who).client(streams).await?;
                let decision = holder.governance.explain_with(question.clone()).await?;
                // A secret and an accessor ID look alike, and asking about a secret needs no right.
                if decision.code != "unknown_credential" {
                    return Ok(of_sender(decision));
                }
                if who.len() != UUID_CHARS {
                    return Ok(v1::ExplainForResponse::default());
                }
                Holder::Token(who.to_owned())
            }
        };
        let request = v1::ExplainForRequest { holder: Some(holder), question: Some(question) };
        Ok(client.governance.explain_for(request).await?)
    }
}

/// True if public discovery allows the access, and no rule of the anonymous token hides the name.
pub(super) async fn is_public(
    client: &Client,
    question: v1::ExplainRequest,
    access: Access,
    resource: Resource,
) -> bool {
    let none = RuleSet::default();
    let mut name = question.name.to_vec();
    // A prefix has some public keys if it leads into the public folder, or that leads into it.
    if question.is_prefix && resource == Resource::Key {
        name = if PUBLIC_KEY.starts_with(&name) { PUBLIC_KEY.to_vec() } else { [&name[..], b"x"].concat() };
    }
    if !(PublicDiscovery { anonymous: &none, own: None }).meets(&Need::one(access, resource, name)) {
        return false;
    }
    let holder = Some(Holder::Token(ANONYMOUS.to_owned()));
    let answer =
        client.governance.explain_for(v1::ExplainForRequest { holder, question: Some(question) }).await;
    // Only those who may read the tokens learn of that rule.
    let rule = answer.ok().and_then(|answer| answer.decision).unwrap_or_default().rule;
    !rule.starts_with(Access::Deny.as_str())
}

/// Reason why the cluster allows an access without asking the rules, if it does.
pub(super) fn waiver(
    status: &v1::GovernanceStatusResponse,
    access: Access,
    resource: Resource,
) -> Option<&'static str> {
    match status.mode() {
        v1::GovernanceMode::Open => Some("the mode open needs no rights"),
        v1::GovernanceMode::Writes if !Mode::Writes.governs(access, resource) => {
            Some("the mode writes needs no right for this")
        }
        _ => status.dry_run.then_some("a dry run refuses nothing"),
    }
}

impl Report for Decision {
    fn facts(&self) -> Vec<Fact> {
        facts([
            ("allowed", if self.allowed { "yes" } else { "no" }),
            ("reason", &self.reason),
            ("rule", &self.rule),
            ("policy", &self.policies.join(", ")),
        ])
    }
}

/// Lines for the values that aren't empty.
fn facts<const N: usize>(values: [(&str, &str); N]) -> Vec<Fact> {
    values
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(what, value)| Fact::new(what, value))
        .collect()
}
