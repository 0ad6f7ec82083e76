//! Tests of the preview of changes: its rights and its limits. The tests of the commands have the effects themselves.

use spine_core::{
    GovernanceChange,
    access::{Access, Mode, NamePattern, Policy, Resource, Rule, RuleSet, Token},
};
use spine_proto::v1::{
    self, deregister_request::Target, effects_client::EffectsClient, planned_change::Request,
};
use spine_registry::{Registry, access::hash_secret, limits};
use tonic::{Code, Status};

use super::{
    overview::{govern, governed, with_token},
    served::{TestServer, photo},
};

async fn preview(served: &TestServer, token: &str, changes: Vec<Request>) -> Result<Vec<String>, Status> {
    let changes = changes.into_iter().map(|request| v1::PlannedChange { request: Some(request) }).collect();
    let request = with_token(v1::PreviewChangesRequest { changes }, token);
    Ok(EffectsClient::new(served.channel.clone()).preview_changes(request).await?.into_inner().effects)
}

fn removal(id: &str) -> Request {
    Request::Deregister(v1::DeregisterRequest {
        node: String::new(),
        target: Some(Target::Instance(id.into())),
    })
}

fn policy_removal(name: &str) -> Request {
    let kind = v1::ObjectKind::Policy.into();
    Request::DeleteObject(v1::DeleteObjectRequest { kind, name: name.into(), expected_index: None })
}

async fn add_token(served: &TestServer, name: &str, policy: &str) {
    let mut token = Token::default();
    (token.accessor, token.secret, token.links.policies) =
        (name.into(), hash_secret(name), vec![policy.into()]);
    govern(served, GovernanceChange::SetToken(token)).await;
}

#[tokio::test]
async fn a_preview_changes_nothing_and_names_only_what_its_sender_may_read() {
    let served = governed(Mode::All).await;
    for service in ["photo", "secret"] {
        let mut request = photo(service, "v1", 1);
        request.service.as_mut().unwrap().name = service.into();
        served.catalog().register(with_token(request, "admin")).await.unwrap();
    }
    let rules = [(Access::Write, Resource::Service, "photo"), (Access::Read, Resource::Node, "")];
    let rules = rules.map(|(access, resource, name)| Rule {
        resource,
        names: NamePattern::Prefix(name.into()),
        access,
    });
    let mut policy = Policy::default();
    (policy.id, policy.name, policy.rules) = ("owner".into(), "owner".into(), RuleSet::new(rules).unwrap());
    govern(&served, GovernanceChange::SetPolicy(policy)).await;
    add_token(&served, "owner", "owner").await;

    let before = served.registry.hub().newest().index();
    let changes = || vec![removal("photo"), removal("secret"), policy_removal("owner")];
    let effects = preview(&served, "admin", changes()).await.unwrap();
    assert_eq!(effects[..2], ["photo will have no healthy instance", "secret will have no healthy instance"]);
    assert!(effects[2].starts_with("the token owner") && effects.len() == 3, "{effects:?}");
    assert_eq!(preview(&served, "owner", changes()).await.unwrap(), effects[..1]);
    assert_eq!(preview(&served, "reader", changes()).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(served.registry.hub().newest().index(), before);
    // The rights of the state that was only imagined must be in no cache.
    govern(&served, GovernanceChange::RemovePolicy("reader".into())).await;
    served.catalog().register(with_token(photo("photo-2", "v1", 1), "owner")).await.unwrap();
}

#[tokio::test]
async fn a_preview_has_limits_and_says_what_it_leaves_out() {
    let served = governed(Mode::All).await;
    let refusal = preview(&served, "admin", vec![removal("none"); limits::PREVIEWED_CHANGES_MAX + 1]).await;
    assert_eq!(refusal.unwrap_err().metadata().get("spine-code").unwrap(), "too_many");

    let json = r#"{"Kind": "service-resolver", "Name": "web"}"#.to_owned();
    let (kind, name) = ("service-resolver".into(), "web".into());
    let write_and_removal = [
        Request::PutConfigEntry(v1::PutConfigEntryRequest { json, expected_index: None }),
        Request::DeleteConfigEntry(v1::DeleteConfigEntryRequest { kind, name, expected_index: None }),
    ];
    let fitting = usize::try_from(limits::PREVIEW_WORK_MAX / spine_core::limits::ENTRY_WORK_MAX).unwrap();
    for (removals, refusals) in [(fitting / 2, 0), (fitting + 1, 1)] {
        let changes = write_and_removal.iter().cycle().take(2 * removals).cloned().collect();
        let expected = vec!["these changes are too large to work out whom they hit"; refusals];
        assert_eq!(preview(&served, "admin", changes).await.unwrap(), expected);
    }

    for number in 0..limits::EFFECTS_EXAMINED_MAX {
        add_token(&served, &format!("reader-{number}"), "reader").await;
    }
    let effects = preview(&served, "admin", vec![policy_removal("reader")]).await.unwrap();
    assert_eq!(
        effects[limits::EFFECTS_NAMED_MAX..],
        ["990 more tokens lose rights", "only the first 1000 tokens were examined"]
    );
}
