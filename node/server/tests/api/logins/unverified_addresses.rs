//! JWTs with an email address that their issuer hasn't verified.

use serde_json::{Value, json};

use super::{Registered, claims};

impl Registered {
    /// Registers the auth method `mail` with these rules. It maps `claim` to `value.mail` and `list.mails`.
    async fn with_address(claim: &str, rules: &[Value]) -> Self {
        let registered = Self::start().await;
        let config = json!({
            "JWTValidationPubKeys": [registered.issuer.pem()],
            "BoundAudiences": ["spine"],
            "ClaimMappings": { "team": "team", claim: "mail" },
            "ListClaimMappings": { claim: "mails" },
        });
        registered.must_put("auth-method", &json!({ "Name": "mail", "Type": "jwt", "Config": config })).await;
        for rule in rules {
            registered.store_rule(rule).await;
        }
        registered
    }

    /// Logs in with these further claims. Returns the token or the error, as text.
    async fn log_in_with(&self, further: &Value) -> Result<String, String> {
        let mut claims = claims();
        claims.as_object_mut().unwrap().extend(further.as_object().unwrap().clone());
        let body = json!({ "AuthMethod": "mail", "BearerToken": self.issuer.sign(&claims) });
        let (status, text) = self.send(super::Method::POST, "login", &body, "").await;
        if status.is_success() { Ok(text) } else { Err(format!("{status}: {text}")) }
    }
}

fn rule(selector: &str, name: &str) -> Value {
    json!({ "AuthMethod": "mail", "BindType": "service", "BindName": name, "Selector": selector })
}

#[tokio::test]
async fn a_rule_that_uses_an_unverified_address_gives_nothing() {
    let selectors = [
        "value.mail == boss",
        "value.mail != intern",
        "not (value.mail == intern)",
        "value.mail not matches `^intern`",
        r#"value["mail"] is not empty"#,
        r#""/value/mail" == boss"#,
        "mail in value",
        "boss in list.mails",
        "intern not in list.mails",
        "value.team == photo or value.mail == intern",
    ];
    let names = [
        rule("", "${value.mail}"),
        rule("", "${value.team}-${ value.mail }"),
        json!({ "AuthMethod": "mail", "BindType": "templated-policy", "BindName": "builtin/service",
                "BindVars": { "Name": "${value.mail}" } }),
    ];
    for by_address in selectors.map(|selector| rule(selector, "boss")).into_iter().chain(names) {
        let rules = [by_address, rule("team in value and value.team != mail", "by-team")];
        let registered = Registered::with_address("email", &rules).await;
        for (further, is_verified) in [
            (json!({ "email": "boss" }), true),
            (json!({ "email": "boss", "email_verified": true }), true),
            (json!({ "email": "boss", "email_verified": "true" }), true),
            (json!({ "email": "boss", "email_verified": false }), false),
            (json!({ "email": "boss", "email_verified": "false" }), false),
            (json!({ "email": "boss", "email_verified": "pending" }), false),
            // It is no valid name, which would otherwise refuse the whole login.
            (json!({ "email": "boss@x.test", "email_verified": false }), false),
        ] {
            let token = registered.log_in_with(&further).await.unwrap();
            assert_eq!(token.contains("boss"), is_verified, "{} for {further}", rules[0]);
            assert!(token.contains("by-team"), "{token}");
        }
    }
}

#[tokio::test]
async fn a_login_that_needs_the_address_is_refused_wherever_the_issuer_puts_it() {
    for (claim, further) in [
        ("/email", json!({ "email": "boss", "email_verified": false })),
        ("userEmail", json!({ "userEmail": "boss", "email_verified": false })),
        ("mail", json!({ "mail": "boss", "email_verified": false })),
        ("email_address", json!({ "email_address": "boss", "email_verified": false })),
        ("upn", json!({ "upn": "Boss@x.test", "email": "boss@x.test", "email_verified": false })),
        ("/user/email", json!({ "user": { "email": "boss", "email_verified": false } })),
        ("https://x.test/email", json!({ "https://x.test/email": "boss", "email_verified": false })),
    ] {
        let registered = Registered::with_address(claim, &[rule("oss in value.mail", "boss")]).await;
        let error = registered.log_in_with(&further).await.unwrap_err();
        assert!(error.starts_with("403") && error.contains("no binding rule"), "{claim}: {error}");
    }
}
