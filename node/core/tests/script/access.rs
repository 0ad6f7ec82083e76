//! Commands of the scripts about access. They have their own governance tables, beside the state of the
//! script.
//!
//! A rule or a need is written as in `"write key app/*"`. Names ending in `*` are a prefix, and `a..b` is an
//! interval. A principal is `nobody`, `token/ID`, `user/NAME`, `grant/NAME`, or the code of the reason why
//! its credential isn't accepted.

use std::{collections::BTreeMap, error::Error, fmt::Debug, sync::Arc};

use bytes::Bytes;
use goldenscript::ArgumentConsumer;
use serde::{Serialize, de::DeserializeOwned};
use spine_core::{
    AllChecks, Command, Dialect, GetKey, GovernanceDone, GovernanceUpdate, Index, KeyNames, KeyRange,
    LeaseId, Query, Renewal, Request, State, Ttl, WallTime,
    access::{
        Access, Authorization, AuthorizedRange, BoundIdentity, CredentialId, Decision, Governance,
        GrantBlock, GrantClaims, NamePattern, Need, Needs, PolicyLinks, Principal, Reader, Reason,
        RequestAuthor, Resource, Rule, RuleSet, SecretHash, TokenOrigin, needs, needs_no_credential,
        registered_addresses, renewal_needs,
    },
    codec,
};

use super::{
    CommandOutput, governance, hex,
    parse::{check_key, command, expand, instance, pos, request, ttl},
    show, stored,
};

/// Name of this data centre.
pub(super) const DATACENTER: &str = "dc1";
/// Time at which requests are authorized, and from which credentials of other systems are valid.
const NOW: WallTime = WallTime(10);

/// Governance tables of a script.
#[derive(Default)]
pub(crate) struct AccessScript {
    governance: Governance,
    /// Index of the last change.
    index: Index,
    /// Rules of the commands `rules`, `may`, `within`, `narrow` and `seen`.
    rules: RuleSet,
    grants: BTreeMap<String, GrantClaims>,
    /// Authorization by the last `authorize`, with its command.
    authorized: Option<(Authorization, Command)>,
}

impl AccessScript {
    /// Runs a command. Returns `None` if it isn't about access.
    pub(crate) fn step(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
        state: &State,
    ) -> Result<Option<String>, Box<dyn Error>> {
        Ok(Some(match name {
            "rules" => {
                self.rules = RuleSet::new(rules(args)?)?;
                show::lines(self.rules.rules(), ToString::to_string)
            }
            "may" => {
                let needs = parse_needs(args)?;
                show::lines(&needs, |need| verdict(&self.rules, need))
            }
            "within" => match self.rules.excess(&RuleSet::new(rules(args)?)?) {
                None => "yes".into(),
                Some(rule) => format!("no: {rule}"),
            },
            "narrow" => {
                self.rules = self.rules.narrowed(&RuleSet::new(rules(args)?)?)?;
                show::lines(self.rules.rules(), ToString::to_string)
            }
            "needs" => {
                let command = command(pos(args)?, args)?;
                let credential = if needs_no_credential(&command) { ", not even a credential" } else { "" };
                show_needs(&needs(&command, state)) + credential
            }
            "renewal_needs" => show_needs(&renewal_needs(&renewal(args, state)?, state)),
            "addresses" => format!("{:?}", registered_addresses(&command(pos(args)?, args)?, state)),
            "seen" => self.seen(args, state)?,
            "principal" => {
                let who = pos(args)?;
                self.principal(&self.governance, who)?
                    .map_or_else(|reason| code(reason).into(), |principal| show_principal(&principal))
            }
            // The same by the governance tables of the state.
            "rights" => self
                .principal(state.governance(), pos(args)?)?
                .map_or_else(|reason| code(reason).into(), |principal| show_principal(&principal)),
            "decide" => self.decide(args)?,
            "encoded" => self.encoded(args)?,
            "authorize" => self.authorize(args, state)?,
            "recheck" => {
                let (authorization, command) = self.authorized.as_ref().ok_or("nothing is authorized")?;
                let checked = self.governance.check_authorization(authorization, || needs(command, state));
                checked.map_or_else(|stale| format!("stale: {stale:?}"), |()| "holds".into())
            }
            _ => return self.change(name, args),
        }))
    }

    /// Runs a command that changes the governance tables, or makes a grant.
    fn change(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Option<String>, Box<dyn Error>> {
        if name == "grant" {
            let (name, claims) = self.grant(args)?;
            self.grants.insert(name, claims);
            return Ok(Some(String::new()));
        }
        let Some(change) = governance::change(name, args, &self.governance)? else {
            return Ok(None);
        };
        let index = self.index.next();
        let update = GovernanceUpdate::always(change);
        let done = match self.governance.update(index, &update) {
            Ok((done, _)) => done,
            Err(rejection) => {
                return Ok(Some(format!("refused {} — {rejection}", rejection.row().code)));
            }
        };
        self.index = index;
        Ok(Some(match done {
            GovernanceDone::Stored | GovernanceDone::Removed { found: true } => String::new(),
            GovernanceDone::Forgotten { more } => {
                let more = if more { ", more are due" } else { "" };
                format!("{} tokens left{more}", self.governance.tokens().len())
            }
            GovernanceDone::GuardFailed { modify_index } => format!("not done: changed at {modify_index:?}"),
            GovernanceDone::Removed { found: false } => {
                return Err(format!("{done:?}").into());
            }
        }))
    }

    /// `grant NAME by=AUTHORITY [issued=TIME] RULE…`, or `grant NAME of=GRANT RULE…` for one that is
    /// narrowed. `id=ID`, `from=TIME` and `until=TIME` belong to the new block.
    fn grant(&self, args: &mut ArgumentConsumer<'_>) -> Result<(String, GrantClaims), Box<dyn Error>> {
        let name = pos(args)?;
        let mut claims = match (args.take_key("by"), args.take_key("of")) {
            (Some(authority), None) => GrantClaims {
                subject: name.into(),
                authority: authority.into(),
                issued: args.take_key("issued").map(time).transpose()?.unwrap_or_default(),
                blocks: Vec::new(),
            },
            (None, Some(narrowed)) => self.grants.get(narrowed).ok_or("no such grant")?.clone(),
            _ => return Err("by=AUTHORITY or of=GRANT".into()),
        };
        claims.blocks.push(GrantBlock {
            id: bytes(args.take_key("id").unwrap_or(name)),
            not_before: args.take_key("from").map(time).transpose()?,
            expires: args.take_key("until").map(time).transpose()?,
            rules: RuleSet::new(rules(args)?)?,
        });
        Ok((name.to_owned(), claims))
    }

    fn principal(
        &self,
        governance: &Governance,
        who: &str,
    ) -> Result<Result<Principal, Reason>, Box<dyn Error>> {
        Ok(match who.split_once('/') {
            Some(("token", id)) => governance.token(&secret(id), DATACENTER),
            Some(("user", name)) => governance.user(&name.into()),
            Some(("identity", text)) => identity(governance, text),
            Some(("grant", name)) => governance.grant(self.grants.get(name).ok_or("no such grant")?),
            _ if who == "nobody" => governance.anonymous(DATACENTER),
            _ => {
                let reason = Reason::ALL.into_iter().find(|reason| code(*reason) == who);
                Err(reason.ok_or("no such principal")?)
            }
        })
    }

    /// `encoded rules`, `encoded authorization` or `encoded TABLE ID`: the stored form, in hexadecimal.
    fn encoded(&self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let (governance, what) = (&self.governance, pos(args)?);
        let id = Arc::from(args.next_pos().unwrap_or_default());
        Ok(match what {
            "rules" => stored_form(Some(&self.rules)),
            "authorization" => stored_form(self.authorized.as_ref().map(|(authorization, _)| authorization)),
            "settings" => stored_form(Some(governance.settings())),
            "policy" => stored_form(governance.policies().get(&id)),
            "role" => stored_form(governance.roles().get(&id)),
            "token" => stored_form(governance.tokens().get(&id)),
            "user" => stored_form(governance.users().get(&id)),
            "user_role" => stored_form(governance.user_roles().get(&id)),
            "authority" => stored_form(governance.authorities().get(&id)),
            "auth_method" => stored_form(governance.auth_methods().get(&id)),
            "binding_rule" => stored_form(governance.binding_rules().get(&id)),
            other => return Err(format!("no table {other:?}").into()),
        })
    }

    /// `seen get KEY`, `seen names`, `seen checks` or `seen execute NAME`: the answer for a reader with the
    /// rules, in the mode of the state.
    fn seen(&self, args: &mut ArgumentConsumer<'_>, state: &State) -> CommandOutput {
        let reader = &Reader::new(state.governance().settings().content.mode, Some(&self.rules));
        let shown = match pos(args)? {
            "get" => GetKey(bytes(pos(args)?)).ask_as(state, reader).map(|row| show::row(&row.value)),
            "names" => {
                let names = KeyNames { prefix: Bytes::new(), separator: None }.ask_as(state, reader);
                names.map(|names| show::keys(&names.value))
            }
            "checks" => {
                let checks = AllChecks { status: None }.ask_as(state, reader);
                checks.map(|checks| show::lines(&checks.value, show::check_view))
            }
            "execute" => {
                let found = stored::execution(state, args)?.ask_as(state, reader);
                found.map(|found| stored::show_execution(found.value.as_ref()))
            }
            other => return Err(format!("no query {other:?}").into()),
        };
        let hidden = if reader.has_hidden() { "\nand rows that are left out" } else { "" };
        Ok(shown.map_or_else(|need| format!("refused for {need}"), |shown| shown + hidden))
    }

    /// `decide PRINCIPAL NEED… [at=TIME] [skew=D]`
    fn decide(&self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let skew = args.take_key("skew").map(ttl).transpose()?.unwrap_or_default();
        let now = args.take_key("at").map(time).transpose()?.unwrap_or_default();
        let principal = self.principal(&self.governance, pos(args)?)?;
        let principal = principal.as_ref().map_err(|reason| *reason);
        let needs = parse_needs(args)?;
        let decision = self.governance.authorizer(skew).decide(principal, &needs, now);
        Ok(show_decision(&decision))
    }

    /// `authorize PRINCIPAL COMMAND…`: decides about a command as the leader does.
    fn authorize(&mut self, args: &mut ArgumentConsumer<'_>, state: &State) -> CommandOutput {
        let who = pos(args)?;
        let command = command(pos(args)?, args)?;
        Ok(match self.authorization(&self.governance, who, |_, _| needs(&command, state))? {
            Ok(authorization) => {
                let ranges = show::lines(&authorization.ranges, show_range);
                self.authorized = Some((authorization, command));
                ranges
            }
            Err(refusal) => refusal,
        })
    }

    /// Authorization of a request with these needs, or the refusal.
    fn authorization(
        &self,
        governance: &Governance,
        who: &str,
        needs: impl FnOnce(&RequestAuthor, Option<&Principal>) -> Vec<Need>,
    ) -> Result<Result<Authorization, String>, Box<dyn Error>> {
        let (principal, authorizer) = (self.principal(governance, who)?, governance.authorizer(Ttl(0)));
        let author = principal.as_ref().map(|principal| principal.author(Dialect::Native, None));
        let author = author.unwrap_or_default();
        let needs = &needs(&author, principal.as_ref().ok());
        let decision = authorizer.decide(principal.as_ref().map_err(|reason| *reason), needs, NOW);
        let (true, Ok(principal)) = (decision.allowed, principal) else {
            return Ok(Err(show_decision(&decision)));
        };
        Ok(Ok(Authorization {
            author,
            ranges: authorizer.ranges(&principal, needs),
            governance_revision: governance.revision(),
        }))
    }

    /// `PRINCIPAL COMMAND…`: request that the leader has authorized by the governance tables of the state, or
    /// the refusal. Each renewal is authorized by itself.
    pub(crate) fn request(
        &self,
        args: &mut ArgumentConsumer<'_>,
        state: &State,
    ) -> Result<Result<Request, String>, Box<dyn Error>> {
        let (who, governance) = (pos(args)?, state.governance());
        let mut request = request(pos(args)?, args)?;
        if let Command::Renew(renewals) = &mut request.command {
            for one in renewals {
                match self.authorization(governance, who, |author, principal| {
                    Needs::of(author, principal, state).renewal(&one.renewal)
                })? {
                    Ok(authorization) => one.authorization = authorization,
                    Err(refusal) => return Ok(Err(refusal)),
                }
            }
            return Ok(Ok(request));
        }
        let authorized = self.authorization(governance, who, |author, principal| {
            Needs::of(author, principal, state).numbered(request.id).command(&request.command)
        })?;
        Ok(authorized.map(|authorization| Request { authorization, ..request }))
    }
}

/// Principal of a credential of another system: `METHOD/POLICY[/ROLE]`, for a holder that the binding rules
/// give this policy and this role.
fn identity(governance: &Governance, text: &str) -> Result<Principal, Reason> {
    let mut parts = text.split('/');
    let (method, policy) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let identity = BoundIdentity {
        origin: TokenOrigin { method: method.into(), method_since: Index(0), subject: "ci".into() },
        accessor: policy.into(),
        links: with(|links: &mut PolicyLinks| links.policies = vec![policy.into()]),
        roles: list(parts.next()),
        not_before: Some(NOW),
        expires: Some(WallTime(20)),
    };
    governance.identity(&identity, DATACENTER)
}

/// `lease ID`, `instance NODE/ID`, `check NODE/ID`, or a command that is a renewal in this state.
fn renewal(args: &mut ArgumentConsumer<'_>, state: &State) -> Result<Renewal, Box<dyn Error>> {
    let content = 0;
    Ok(match pos(args)? {
        "lease" => Renewal::Lease(LeaseId(pos(args)?.parse()?)),
        "instance" => Renewal::Instance { instance: instance(args)?, content },
        "check" => Renewal::Check { check: check_key(args)?, content },
        name => state.as_renewal(&command(name, args)?).ok_or("not a renewal")?,
    })
}

fn show_needs(needs: &[Need]) -> String {
    if needs.is_empty() { "none".into() } else { show::lines(needs, ToString::to_string) }
}

fn stored_form<T: Serialize + DeserializeOwned + PartialEq + Debug>(row: Option<&T>) -> String {
    let row = row.expect("there is such a row");
    let bytes = codec::encode_row(row);
    assert_eq!(codec::decode_row::<T>(&bytes).as_ref(), Ok(row), "a row comes back");
    hex(&bytes)
}

fn verdict(rules: &RuleSet, need: &Need) -> String {
    let verdict = rules.evaluate(need);
    let answer = if verdict.allowed { "yes" } else { "no" };
    let rule = verdict.rule.map_or("no rule".into(), ToString::to_string);
    format!("{answer}: {rule}")
}

fn show_decision(decision: &Decision) -> String {
    let answer = if decision.allowed { "allowed" } else { "refused" };
    let need = decision.need.as_ref().map_or_default(|need| format!(" for {need}"));
    let rule = decision.rule.as_ref().map_or_default(|rule| format!(" by {rule}"));
    format!("{answer} {}{need}{rule}", code(decision.reason))
}

fn show_range(range: &AuthorizedRange) -> String {
    let names = NamePattern::of(range.names.clone());
    format!("{} {} {names}", range.access.as_str(), range.resource.as_str())
}

fn show_principal(principal: &Principal) -> String {
    let ids: Vec<_> = principal
        .credentials
        .iter()
        .map(|id| match id {
            CredentialId::Token(id) | CredentialId::User(id) => id.to_string(),
            CredentialId::Grant(id) => String::from_utf8_lossy(id).into_owned(),
            CredentialId::Identity { method, accessor } => format!("{method}/{accessor}"),
        })
        .collect();
    let time = |time: Option<WallTime>| time.map_or("-".into(), |time| time.0.to_string());
    let (begins, ends) = (time(principal.not_before), time(principal.expires));
    let rules = show::lines(principal.rules.rules(), ToString::to_string);
    format!("{:?} [{}] from {begins} until {ends}\n{rules}", principal.id, ids.join(" "))
}

/// Code of a refusal, or the name of another reason.
fn code(reason: Reason) -> &'static str {
    match reason {
        Reason::Open => "open",
        Reason::Granted => "granted",
        refusal => refusal.row().map_or_default(|row| row.code),
    }
}

pub(super) fn rules(args: &mut ArgumentConsumer<'_>) -> Result<Vec<Rule>, Box<dyn Error>> {
    let needs = parse_needs(args)?.into_iter();
    let rule = |need: Need| Rule { resource: need.resource, names: need.names, access: need.access };
    Ok(needs.map(rule).collect())
}

fn parse_needs(args: &mut ArgumentConsumer<'_>) -> Result<Vec<Need>, Box<dyn Error>> {
    std::iter::from_fn(|| args.next_pos()).map(need).collect()
}

fn need(text: &str) -> Result<Need, Box<dyn Error>> {
    let mut words = text.splitn(3, ' ');
    let (access, resource) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let names = words.next().unwrap_or_default();
    let names = if let Some(prefix) = names.strip_suffix('*') {
        NamePattern::Prefix(bytes(prefix))
    } else if let Some((start, end)) = names.split_once("..") {
        let end = (!end.is_empty()).then(|| bytes(end));
        let start = bytes(start);
        NamePattern::Range(KeyRange { start, end })
    } else {
        NamePattern::Exact(bytes(&expand(names)))
    };
    Ok(Need {
        access: Access::parse(access).ok_or_else(|| format!("no access {access:?}"))?,
        resource: Resource::parse(resource).ok_or_else(|| format!("no resource {resource:?}"))?,
        names,
    })
}

/// Value with some of its fields set. Other crates can't write these structures as literals.
pub(crate) fn with<T: Default>(set: impl FnOnce(&mut T)) -> T {
    let mut value = T::default();
    set(&mut value);
    value
}

pub(super) fn list(text: Option<&str>) -> Vec<Arc<str>> {
    text.into_iter().flat_map(|text| text.split(',')).map(Arc::from).collect()
}

/// Hash of a secret. In scripts it is the secret itself.
pub(super) fn secret(text: &str) -> SecretHash {
    let mut hash = [0; 32];
    for (byte, letter) in hash.iter_mut().zip(text.bytes()) {
        *byte = letter;
    }
    SecretHash(hash)
}

pub(super) fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

/// Wall time in seconds.
pub(super) fn time(text: &str) -> Result<WallTime, Box<dyn Error>> {
    Ok(WallTime(1_000 * text.parse::<u64>()?))
}
