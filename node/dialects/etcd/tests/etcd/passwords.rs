//! Users whose passwords have hashes of bcrypt, as they come from etcd.

use std::sync::Arc;

use serde_json::{Value, json};
use spine_core::{
    Command, GovernanceChange, GovernanceUpdate,
    access::{AuthChange, UserChange},
};
use spine_etcd::{Settings, TokenSettings, limits};
use spine_registry::Registry;

use crate::server::{TestServer, put, text};

async fn with_root(hash: String, tokens: TokenSettings) -> TestServer {
    let server = TestServer::with(Settings { tokens, ..Settings::default() }).await;
    let of_root = [UserChange::Add(Some(hash.into())), UserChange::Grant("root".into())];
    let changes = of_root.map(|change| AuthChange::User("root".into(), change));
    for change in changes.into_iter().chain([AuthChange::Enable]) {
        server
            .apply(Command::Governance(GovernanceUpdate::always(GovernanceChange::Auth(change)).into()))
            .await;
    }
    server
}

fn bcrypt_of(password: &str) -> String {
    bcrypt::hash_with_salt(password, 4, [1; 16]).unwrap().format_for_version(bcrypt::Version::TwoA)
}

fn stored_hash(server: &TestServer) -> Arc<str> {
    let state = server.local.hub().newest();
    state.governance().users().get(&"root".into()).unwrap().content.password.clone().unwrap()
}

async fn log_in(server: &TestServer, password: &str) -> Option<String> {
    let body = json!({"name": "root", "password": password}).to_string();
    let response: Value = text(server.post("auth/authenticate", body).await).await.parse().unwrap();
    response["token"].as_str().map(Into::into)
}

#[tokio::test]
async fn a_hash_of_bcrypt_is_replaced_at_the_first_login_and_its_token_counts() {
    let jwt = TokenSettings::parse("jwt,priv-key=a,sign-method=HS256", |_| Ok("key".into())).unwrap();
    for tokens in [TokenSettings::default(), jwt] {
        let server = with_root(bcrypt_of("secret"), tokens).await;
        assert_eq!(log_in(&server, "wrong").await, None);
        assert_eq!(*stored_hash(&server), bcrypt_of("secret"));

        let first = log_in(&server, "secret").await.unwrap();
        let replaced = stored_hash(&server);
        assert!(replaced.starts_with("$argon2id$"), "{replaced}");
        assert_eq!(log_in(&server, "wrong").await, None);
        assert!(log_in(&server, "secret").await.is_some());
        assert_eq!(stored_hash(&server), replaced);
        let mut request = tonic::Request::new(put("a", 1));
        request.metadata_mut().insert("token", first.parse().unwrap());
        server.kv().put(request).await.unwrap();
    }
}

#[tokio::test]
async fn a_password_that_bcrypt_takes_for_another_locks_nobody_out() {
    let long = "p".repeat(72);
    for (password, alike) in [(format!("{long}1"), format!("{long}2")), ("a".into(), "a\0a".into())] {
        let server = with_root(bcrypt_of(&password), TokenSettings::default()).await;
        assert!(log_in(&server, &alike).await.is_some());
        assert!(log_in(&server, &password).await.is_some());
    }
}

/// With the greatest cost, a verification would take a day.
#[tokio::test]
async fn a_hash_beyond_the_greatest_cost_is_not_computed() {
    for cost in [limits::BCRYPT_COST_MAX + 1, 31] {
        let hash = bcrypt_of("secret").replace("$04$", &format!("${cost}$"));
        assert_eq!(log_in(&with_root(hash, TokenSettings::default()).await, "secret").await, None);
    }
}
