//! Changes of the governance tables in scripts.

use std::{error::Error, sync::Arc};

use goldenscript::ArgumentConsumer;
use spine_core::{
    AccessBootstrap, GovernanceChange, GovernanceUpdate, GrantRevocation, Index, KeyRange,
    access::{
        AuthMethod, AuthMethodKind, Authority, BindingKind, BindingRule, Governance, Login, Mode,
        NodeIdentity, Permission, PermissionKind, Policy, PolicyLinks, PolicyTemplate, Role, RuleSet,
        ServiceIdentity, Team, TemplatedPolicy, Token, TokenOrigin, User, UserRole,
    },
};

use super::{
    access::{DATACENTER, bytes, list, rules, secret, time, with},
    parse::{expand, guard, pos, ttl},
};

/// `governance CHANGE … [if=absent|index:N]`: the command that changes the governance tables.
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Result<GovernanceUpdate, Box<dyn Error>> {
    let guard = guard(args)?;
    let name = pos(args)?;
    let change = change(name, args, &Governance::default())?;
    Ok(GovernanceUpdate { change: change.ok_or_else(|| format!("no change {name:?}"))?, guard })
}

/// Parses a change. Settings that it doesn't name stay as they are in `governance`. Returns `None` if `name`
/// is no change.
pub(super) fn change(
    name: &str,
    args: &mut ArgumentConsumer<'_>,
    governance: &Governance,
) -> Result<Option<GovernanceChange>, Box<dyn Error>> {
    Ok(Some(match name {
        "settings" => {
            let mut settings = governance.settings().content.clone();
            if let Some(word) = args.take_key("mode") {
                settings.mode = Mode::parse(word).ok_or("no such mode")?;
            }
            settings.dry_run = args.take_key("dry-run") == Some("yes");
            settings.public_discovery = args.take_key("public-discovery") == Some("yes");
            settings.tokens_allow_by_default = args.take_key("tokens") == Some("allow");
            if let Some(from) = args.take_key("grants-from") {
                settings.grants_accepted_from = time(from)?;
            }
            GovernanceChange::SetSettings(settings)
        }
        "auth" => GovernanceChange::Auth(super::etcd::auth_change(args)?),
        "policy" => GovernanceChange::SetPolicy(policy(args)?),
        "role" => GovernanceChange::SetRole(role(args)?),
        "token" => GovernanceChange::SetToken(token(args)?),
        "team" => GovernanceChange::SetTeam(team(args)?),
        "user" => GovernanceChange::SetUser(user(args)?),
        "user_role" => GovernanceChange::SetUserRole(user_role(args)?),
        "authority" => GovernanceChange::SetAuthority(authority(args)?),
        "revoke" => {
            let expires = args.take_key("expires").map(time).transpose()?;
            let ids = std::iter::from_fn(|| args.next_pos()).map(bytes).collect();
            GovernanceChange::RevokeGrants(GrantRevocation { ids, expires })
        }
        "remove" => {
            let (table, id) = (pos(args)?, Arc::from(pos(args)?));
            match table {
                "policy" => GovernanceChange::RemovePolicy(id),
                "role" => GovernanceChange::RemoveRole(id),
                "token" => GovernanceChange::RemoveToken(id),
                "team" => GovernanceChange::RemoveTeam(id),
                "user" => GovernanceChange::RemoveUser(id),
                "user_role" => GovernanceChange::RemoveUserRole(id),
                "authority" => GovernanceChange::RevokeAuthority(id),
                "auth_method" => GovernanceChange::RemoveAuthMethod(id),
                "binding_rule" => GovernanceChange::RemoveBindingRule(id),
                other => return Err(format!("no table {other:?}").into()),
            }
        }
        "forget" => GovernanceChange::ForgetExpired(time(pos(args)?)?),
        "bootstrap" => {
            let reset = args.take_key("reset").map(str::parse).transpose()?.map(Index);
            let token = token(args)?;
            GovernanceChange::Bootstrap(AccessBootstrap { token, reset })
        }
        "auth_method" => GovernanceChange::SetAuthMethod(auth_method(args)?),
        "binding_rule" => GovernanceChange::SetBindingRule(binding_rule(args)?),
        "login" => GovernanceChange::LogIn(Box::new(login(args)?)),
        "logout" => GovernanceChange::LogOut(secret(pos(args)?)),
        _ => return Ok(None),
    }))
}

fn policy(args: &mut ArgumentConsumer<'_>) -> Result<Policy, Box<dyn Error>> {
    let id = pos(args)?;
    let name = expand(args.take_key("name").unwrap_or(id));
    let datacenters = list(args.take_key("datacenters"));
    let rules = RuleSet::new(rules(args)?)?;
    Ok(with(|policy: &mut Policy| {
        (policy.id, policy.name) = (id.into(), name.into());
        (policy.datacenters, policy.rules) = (datacenters, rules);
    }))
}

/// `policies=A,B services=NAME,NAME@DATACENTER nodes=NAME,NAME@DATACENTER templates=dns,node:NAME@DATACENTER`
fn links(args: &mut ArgumentConsumer<'_>) -> PolicyLinks {
    let place = |text: &Arc<str>| {
        let (name, datacenter) = text.split_once('@').unwrap_or((text, ""));
        (Arc::from(name), Arc::from(datacenter))
    };
    let service = |text: &Arc<str>| {
        let (service, datacenter): (_, Arc<str>) = place(text);
        let datacenters = if datacenter.is_empty() { Vec::new() } else { vec![datacenter] };
        ServiceIdentity { service, datacenters }
    };
    let node = |text: &Arc<str>| {
        let (node, datacenter): (_, Arc<str>) = place(text);
        let datacenter = if datacenter.is_empty() { DATACENTER.into() } else { datacenter };
        NodeIdentity { node, datacenter }
    };
    let templated = |text: &Arc<str>| {
        let ServiceIdentity { service: text, datacenters } = service(text);
        let (template, name) = text.split_once(':').unwrap_or((&text, ""));
        let template = PolicyTemplate::parse(&format!("builtin/{template}")).expect("a template");
        TemplatedPolicy { template, name: name.into(), datacenters }
    };
    with(|links: &mut PolicyLinks| {
        links.policies = list(args.take_key("policies"));
        links.services = list(args.take_key("services")).iter().map(service).collect();
        links.nodes = list(args.take_key("nodes")).iter().map(node).collect();
        links.templates = list(args.take_key("templates")).iter().map(templated).collect();
    })
}

fn role(args: &mut ArgumentConsumer<'_>) -> Result<Role, Box<dyn Error>> {
    let id = pos(args)?;
    let name = args.take_key("name").unwrap_or(id);
    Ok(with(|role: &mut Role| {
        (role.id, role.name, role.links) = (id.into(), name.into(), links(args));
    }))
}

/// `team ID [name=N] [services=A,B*] [prefixes=P] [policies=A] [quota=BYTES]`
fn team(args: &mut ArgumentConsumer<'_>) -> Result<Team, Box<dyn Error>> {
    let id = pos(args)?;
    let quota = args.take_key("quota").unwrap_or("1048576").parse()?;
    Ok(with(|team: &mut Team| {
        (team.id, team.name, team.quota) = (id.into(), args.take_key("name").unwrap_or(id).into(), quota);
        (team.services, team.prefixes) = (list(args.take_key("services")), list(args.take_key("prefixes")));
        team.policies = list(args.take_key("policies"));
    }))
}

/// `token ID … [description=TEXT] [team=ID RULE…]`
fn token(args: &mut ArgumentConsumer<'_>) -> Result<Token, Box<dyn Error>> {
    let id = pos(args)?;
    let own = Some(RuleSet::new(rules(args)?)?).filter(|own| !own.rules().is_empty());
    let expires = args.take_key("expires").map(time).transpose()?;
    Ok(with(|token: &mut Token| {
        (token.accessor, token.expires) = (id.into(), expires);
        token.secret = secret(args.take_key("secret").unwrap_or(id));
        token.description = args.take_key("description").unwrap_or_default().into();
        (token.team, token.rules) = (args.take_key("team").map(Arc::from), own);
        token.spelled_accessor = args.take_key("spelled").map(Arc::from);
        (token.links, token.roles) = (links(args), list(args.take_key("roles")));
    }))
}

fn user(args: &mut ArgumentConsumer<'_>) -> Result<User, Box<dyn Error>> {
    let name = pos(args)?;
    Ok(with(|user: &mut User| {
        (user.name, user.roles) = (name.into(), list(args.take_key("roles")));
    }))
}

/// `user_role NAME "KIND START..END"…` with the kinds `read`, `write` and `readwrite`.
fn user_role(args: &mut ArgumentConsumer<'_>) -> Result<UserRole, Box<dyn Error>> {
    let name = pos(args)?;
    let permission = |text: &str| {
        let (kind, keys) = text.split_once(' ').ok_or("KIND START..END")?;
        let kind = match kind {
            "read" => PermissionKind::Read,
            "write" => PermissionKind::Write,
            "readwrite" => PermissionKind::ReadWrite,
            other => return Err(format!("no kind of permission {other:?}").into()),
        };
        let keys = match keys.split_once("..") {
            Some((start, end)) => {
                KeyRange { start: bytes(start), end: (!end.is_empty()).then(|| bytes(end)) }
            }
            None => KeyRange::one(bytes(keys)),
        };
        Ok::<_, Box<dyn Error>>(Permission { kind, keys })
    };
    let permissions = std::iter::from_fn(|| args.next_pos()).map(permission).collect::<Result<_, _>>()?;
    Ok(with(|role: &mut UserRole| {
        (role.name, role.permissions) = (name.into(), permissions);
    }))
}

/// `authority NAME [parent=NAME] [lifetime=D] [bytes=LENGTH] [key=TEXT] RULE…`. The key begins with the name,
/// unless another text is given.
fn authority(args: &mut ArgumentConsumer<'_>) -> Result<Authority, Box<dyn Error>> {
    let name = pos(args)?;
    let lifetime = args.take_key("lifetime").map(ttl).transpose()?.unwrap_or_default();
    let key_bytes = args.take_key("bytes").unwrap_or("32").parse()?;
    let mut key = args.take_key("key").unwrap_or(name).as_bytes().to_vec();
    key.resize(key_bytes, 0);
    let parent = args.take_key("parent").map(Arc::from);
    let ceiling = RuleSet::new(rules(args)?)?;
    Ok(with(|authority: &mut Authority| {
        (authority.name, authority.parent) = (name.into(), parent);
        authority.key = key.into();
        (authority.ceiling, authority.longest_lifetime) = (ceiling, lifetime);
    }))
}

/// `auth_method NAME [type=kubernetes] [config=TEXT]`
fn auth_method(args: &mut ArgumentConsumer<'_>) -> Result<AuthMethod, Box<dyn Error>> {
    let name = pos(args)?;
    let is_kubernetes = args.take_key("type") == Some("kubernetes");
    let config = expand(args.take_key("config").unwrap_or_default());
    Ok(with(|method: &mut AuthMethod| {
        (method.name, method.config) = (name.into(), config.into());
        if is_kubernetes {
            method.kind = AuthMethodKind::Kubernetes;
        }
    }))
}

/// `binding_rule ID method=NAME [template=NAME] [variable=TEXT]`
fn binding_rule(args: &mut ArgumentConsumer<'_>) -> Result<BindingRule, Box<dyn Error>> {
    let id = pos(args)?;
    let method = args.take_key("method").unwrap_or_default();
    Ok(with(|rule: &mut BindingRule| {
        (rule.id, rule.method) = (id.into(), method.into());
        if let Some(template) = args.take_key("template") {
            (rule.kind, rule.name) = (BindingKind::Template, template.into());
        }
        rule.template_variable = args.take_key("variable").unwrap_or_default().into();
    }))
}

/// `login ACCESSOR secret=S method=NAME since=INDEX at=INDEX [subject=S] [expires=T] [policies=…] …`: a login
/// through the auth method that was created at the index `since`, by the binding rules of the index `at`.
fn login(args: &mut ArgumentConsumer<'_>) -> Result<Login, Box<dyn Error>> {
    let method = args.take_key("method").unwrap_or_default();
    let subject = expand(args.take_key("subject").unwrap_or_default());
    let index = |text: Option<&str>| text.unwrap_or("0").parse().map(Index);
    let (method_since, decided_at) = (index(args.take_key("since"))?, index(args.take_key("at"))?);
    let mut token = token(args)?;
    token.origin = Some(TokenOrigin { method: method.into(), method_since, subject: subject.into() });
    Ok(Login { token, decided_at })
}
