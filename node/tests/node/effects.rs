//! Commands that remove or narrow something show their effect first, and every view names what was left unfinished.

use std::{collections::BTreeSet, fs};

use clap::{Command, Subcommand};
use serde_json::json;
use spine_cli::ClientCommand;
use spine_fixtures::issuer::Issuer;

use crate::support::user::User;

/// Commands that can end something in use. Each says so first, asks a person, and takes `--yes`.
const SHOW_THEIR_EFFECT: &str = "apply, auth-method delete, auth-method write, authority revoke, binding-rule \
    delete, binding-rule write, ca retire, config delete, config write, governance mode, grant revoke, identity \
    revoke, intention delete, intention write, kv restore, link export, link remove, maint write, nodes remove, policy delete, \
    policy write, role delete, role write, rotate, service deregister, split, sync remove, team delete, team write, token delete, token \
    write, upgrade finalize";
/// Commands that take `--yes`, but end only what they name. `kv delete` asks only before it deletes every key.
const NEED_NO_PREVIEW: &str = "kv delete, query delete, query write, secret delete";
/// Commands that end or replace only what they name, or that have a safeguard of their own.
const END_WHAT_THEY_NAME: &str = "audit keep, ca rotate, ca set, context remove, governance refuse-grants-before, \
    governance replace-root, health limit, health release, invite revoke, kv compact, kv import, kv put, lease \
    revoke, leave, logout, members remove, mirror confirm, mirror cutover, mirror end, recover, rollout, seal \
    rotate, service heartbeat, service register, service update, tls rotate";
/// Commands that only read, add or renew, or that only write new files.
const TAKE_NOTHING_AWAY: &str = "app, audit, audit verify, auth-method list, auth-method show, authority add, \
    authority list, binding-rule list, binding-rule show, ca roots, ca status, can, completion, config list, config \
    read, connect envoy, connect grpc, connect status, context add, context env, context list, context refresh, \
    context show, context use, debug, doctor, gateway, governance, governance init, grant explain, grant inspect, \
    grant issue, grant list, grant narrow, health, identity list, intention check, intention list, intention show, \
    invite cluster, invite host, invite list, invite operator, invite server, kv export, kv get, kv history, kv \
    list, lease get, lease grant, lease list, lease renew, link add, link list, lock, login, maint delete, maint \
    list, maint show, manual, members, members transfer, mirror compare, mirror consul, mirror etcd, mirror import, \
    mirror status, nodes, nodes list, overview, policy list, policy show, query list, query show, role list, role show, run, seal \
    status, secret get, secret list, secret put, secret rotate, service history, service list, service resolve, \
    snapshot export, snapshot inspect, snapshot restore, snapshot save, sync kubernetes, sync status, team list, team show, tls init, tls \
    status, token list, token show, ui, upgrade status, validate, version, watch, whoami";

fn commands(command: &Command, path: &str, all: &mut Vec<(String, bool)>) {
    if !command.is_subcommand_required_set() {
        all.push((path.trim().to_owned(), command.get_arguments().any(|it| it.get_long() == Some("yes"))));
    }
    for below in command.get_subcommands() {
        commands(below, &format!("{path} {}", below.get_name()), all);
    }
}

#[test]
fn each_command_declares_whether_it_can_end_something_in_use() {
    let mut all = Vec::new();
    commands(
        &ClientCommand::augment_subcommands(Command::new("spine")).subcommand_required(true),
        "",
        &mut all,
    );
    let names = |asks| all.iter().filter(|it| it.1 == asks).map(|it| it.0.as_str()).collect::<BTreeSet<_>>();
    let declared =
        |lists: &[&'static str]| lists.iter().flat_map(|list| list.split(", ")).collect::<BTreeSet<_>>();
    assert_eq!(names(true), declared(&[SHOW_THEIR_EFFECT, NEED_NO_PREVIEW]));
    assert_eq!(names(false), declared(&[END_WHAT_THEY_NAME, TAKE_NOTHING_AWAY]));
}

#[track_caller]
fn warns(user: &User, line: &str, text: &str) {
    let said = user.succeeds(line);
    assert!(said.err.contains(text), "{line}: {said:?}");
}

#[track_caller]
fn is_silent(user: &User, line: &str) {
    let said = user.succeeds(line);
    assert!(!said.err.contains("warning"), "{line}: {said:?}");
}

#[test]
fn a_command_says_whom_it_hits_and_is_silent_otherwise() {
    let user = User::new();
    let _server = user.founds();
    for id in ["api-1", "api-2", "api-3"] {
        user.succeeds(&format!("service register api --id {id} --port 80"));
    }
    is_silent(&user, "service deregister api-3");
    is_silent(&user, "maint write api-1");
    warns(&user, "maint write api-2", "warning: api will have no healthy instance");
    user.succeeds("maint delete api-1");
    warns(&user, "maint write --node n1", "warning: api will have no healthy instance");
    user.succeeds("maint delete --node n1");
    user.succeeds("service register db --id db-1 --port 82 --ttl 1h");
    user.succeeds("service heartbeat db-1 --status critical");
    assert!(user.succeeds("doctor").out.contains("db is down: its checks fail"));
    warns(&user, "service deregister api-1", "warning: api will have no healthy instance");

    user.succeeds("service register web --port 81");
    user.succeeds("connect envoy --sidecar-for web --upstream api=9001 --bootstrap");
    is_silent(&user, "intention write web api --allow");
    is_silent(&user, "intention write batch api --deny");
    let denied = "warning: the proxies of web have the upstream api, and their calls will be denied";
    warns(&user, "intention write web api --deny", denied);
    is_silent(&user, "intention write web api --allow");
    warns(&user, "intention delete web api", denied);

    let write_gateway = |ports: &[u16]| {
        let listener = |port| json!({"Port": port, "Protocol": "tcp", "Services": [{"Name": "api"}]});
        let listeners: Vec<_> = ports.iter().map(listener).collect();
        let entry = json!({"Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners});
        fs::write(user.file("edge.json"), entry.to_string()).unwrap();
        user.succeeds("config write edge.json").err
    };
    assert!(!write_gateway(&[8080]).contains("closes") && !write_gateway(&[8080, 8081]).contains("closes"));
    assert_eq!(write_gateway(&[8081]).matches("warning: the gateway edge closes port 8080").count(), 1);
    warns(&user, "config delete ingress-gateway edge", "warning: the gateway edge closes port 8081");

    user.succeeds("app web --out web.token");
    fs::write(
        user.file("policy.hcl"),
        "policy \"app-web\" {\n  rules = \"key \\\"a\\\" { policy = \\\"read\\\" }\"\n}\n",
    )
    .unwrap();
    user.fails("apply -f policy.hcl --diff", 8, "(\"application web\") loses rights, such as: ");
    user.succeeds("kv put web/colour red --token-file web.token");
    warns(&user, "policy delete app-web", "(\"application web\") loses rights, such as: ");
    let made = user.succeeds("app shop --out shop.token").out;
    warns(&user, &format!("token delete {}", made.split(' ').nth(1).unwrap()), "(\"application shop\") ends");
}

#[test]
fn mistakes_in_logins_are_named_when_they_are_written() {
    let user = User::new();
    let server = user.founds();
    let provider = format!("--oidc-discovery-url http://{}:1/.well-known/openid-configuration", server.host);
    let method = format!("auth-method write corp --type oidc --client-id spine {provider}");
    warns(&user, &format!("{method} --list-claim groups"), "leave /.well-known/openid-configuration out");
    assert!(server.process.output().contains("the OIDC provider"));

    let write = |selector: &str| {
        let rule = serde_json::json!({"AuthMethod": "corp", "BindType": "role", "BindName": "ops", "Selector": selector});
        fs::write(user.file("rule.json"), rule.to_string()).unwrap();
        user.run("binding-rule write --json rule.json")
    };
    for (selector, code, text) in [
        ("ops in list.groups", 0, "there is no role ops"),
        ("ops in list.group", 0, "maps no claim to list.group"),
        ("ops not in list.group", 4, "it selects everybody"),
        ("ops in list.groups or not (value.team == a)", 4, "it selects everybody"),
        ("ops in list.groups and value.team != a", 4, "selects a JWT that lacks value.team"),
        ("guests not in list.groups", 4, "selects a JWT that lacks list.groups"),
        ("guests not in list.groups or list.groups is empty", 0, "there is no role ops"),
    ] {
        let said = write(selector);
        assert!(said.code == code && said.err.contains(text), "{selector}: {said:?}");
    }

    // Without its claim, the last rule admits everybody.
    user.succeeds(&method);
    for view in ["doctor", "overview"] {
        let shown = user.succeeds(view).out.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            shown.contains("it selects everybody, because the auth method maps no claim to list.groups"),
            "{shown}"
        );
    }
}

#[test]
fn an_operator_with_management_credentials_is_revoked_only_with_a_decision_about_them() {
    let (founder, ada) = (User::new(), User::new());
    let _server = founder.founds();
    let invitation = founder.succeeds("invite operator --name ada").out;
    ada.succeeds(&format!("context add prod {}", invitation.trim()));
    let token = |description: &str, right: &str| {
        let secret = ada.succeeds(&format!("token write --description {description} {right}")).out;
        format!("whoami --token {}", secret.trim())
    };
    let (pipeline, shop) =
        (token("pipeline", "--policy global-management"), token("shop", "--service-identity shop"));
    for (name, right) in [("admins", "governance"), ("team", "key:team/")] {
        ada.succeeds(&format!("governance init --out {name}"));
        ada.succeeds(&format!("authority add {name} --key {name}/root.pub --write {right}"));
    }
    for user in [&founder, &ada] {
        fs::write(user.file("idp.pub"), Issuer::new(1).pem()).unwrap();
    }
    founder.succeeds("auth-method write ci --type jwt --public-key idp.pub");
    ada.succeeds("auth-method write door --type jwt --public-key idp.pub");
    founder.succeeds("auth-method write door --merge --description harmless");
    let rule =
        ada.succeeds("binding-rule write --method ci --bind-type policy --bind-name global-management").out;
    let written =
        format!("let ada log in: auth method door, binding rule {}\n", rule.split(' ').nth(1).unwrap());

    let revoke = "identity revoke operator ada";
    for options in ["", " --yes", " --end-authorities"] {
        let said = founder.fails(&format!("{revoke}{options}"), 4, "--end-management or --keep-management");
        assert!(said.err.contains("pipeline") && said.err.contains(&written), "{said:?}");
        assert!(!said.err.contains("shop") && !said.err.contains("team"), "{said:?}");
    }
    warns(
        &founder,
        &format!("{revoke} --dry-run"),
        "can obtain every right with the authority admins, the token",
    );
    ada.succeeds("kv put still here");

    warns(&founder, &format!("{revoke} --keep-management"), &written);
    ada.fails("kv put gone now", 4, "token");
    founder.succeeds(&pipeline);

    let said = founder.succeeds(&format!("{revoke} --end-management"));
    assert!(said.out.contains("the authority admins") && !said.out.contains("team"), "{said:?}");
    founder.fails(&pipeline, 4, "token");
    founder.succeeds(&shop);
    warns(&founder, revoke, "1 of their tokens stay valid");
}

#[test]
fn a_gateway_accepts_jwts_for_any_audience_only_if_that_is_asked_for() {
    let user = User::new();
    let _server = user.founds();
    fs::write(user.file("keys.json"), r#"{"keys":[{"kty":"oct","alg":"HS256","k":"YSBrZXk"}]}"#).unwrap();
    fs::write(user.file("web.json"), r#"{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}"#)
        .unwrap();
    user.succeeds("config write web.json");
    let store = "gateway --listen 8080 --route /=web --store-only --jwks keys.json --jwt-issuer id";
    let refusal = "or --jwt-audience any";
    user.fails(store, 2, refusal);
    user.fails(&format!("{store} --jwt-audience shop --jwt-audience any"), 2, refusal);
    user.succeeds(&format!("{store} --jwt-audience shop"));
    assert!(user.succeeds("config read jwt-provider gateway").out.contains("shop"));
    user.fails(&format!("{store} --no-auth"), 2, refusal);
    user.succeeds(&format!("{store} --jwt-audience any"));
    assert!(!user.succeeds("config read jwt-provider gateway").out.contains("any"));
    // A gateway whose provider is stored without audiences still starts.
    user.succeeds(store);
    user.fails(&format!("{store}2"), 2, refusal);
}

#[test]
fn an_envoy_extension_is_refused_although_it_is_not_required() {
    let user = User::new();
    let _server = user.founds();
    let entry = json!({"Kind": "service-defaults", "Name": "web", "EnvoyExtensions": [{"Name": "builtin/ext-authz"}]});
    fs::write(user.file("web.json"), entry.to_string()).unwrap();
    user.fails("config write web.json", 4, "the Envoy extension builtin/ext-authz");
}
