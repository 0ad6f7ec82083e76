//! JWTs that lack a claim which the auth method maps.

use serde_json::{Value, json};

use super::{Registered, claims};

impl Registered {
    /// Registers an auth method with the optional claims `x` and `xs`, and one further rule for a service.
    async fn with_rule(selector: &str, name: &str) -> Self {
        let registered = Self::start().await;
        let config = json!({
            "JWTValidationPubKeys": [registered.issuer.pem()],
            "BoundAudiences": ["spine"],
            "ClaimMappings": { "team": "team", "x": "x" },
            "ListClaimMappings": { "xs": "xs" },
        });
        let method = json!({ "Name": "idp", "Type": "jwt", "Config": config });
        registered.must_put("auth-method", &method).await;
        let rule =
            json!({ "AuthMethod": "idp", "BindType": "service", "BindName": name, "Selector": selector });
        registered.store_rule(&rule).await;
        registered
    }

    /// Service that the further rule gives to a JWT in which `x` and `xs` have this value, or are missing.
    async fn service_for(&self, value: Option<Value>) -> Option<String> {
        let mut claims = claims();
        if let Some(value) = value {
            (claims["x"], claims["xs"]) = (value.clone(), value);
        }
        let holder = self.verify(&self.issuer.sign(&claims)).await.unwrap();
        let mut services = holder.links.services.iter().map(|identity| identity.service.to_string());
        services.find(|service| service != "photo")
    }
}

#[tokio::test]
async fn a_name_that_needs_a_missing_claim_gives_nothing() {
    let registered = Registered::with_rule("", "admin${value.x}").await;
    assert_eq!(registered.service_for(Some(json!("-a"))).await.unwrap(), "admin-a");
    assert_eq!(registered.service_for(None).await, None);
    assert_eq!(registered.service_for(Some(Value::Null)).await, None);
}

#[tokio::test]
async fn selectors_tell_missing_claims_from_empty_ones() {
    // Whether a JWT is selected if the claim is missing, empty, or "a".
    for (selector, expected) in [
        (r#""x" in value"#, [false, true, true]),
        (r#""x" not in value"#, [true, false, false]),
        (r#""xs" in list"#, [false, true, true]),
        (r#""xs" not in list"#, [true, false, false]),
        (r#""x" not in value and value.x != """#, [false, false, false]),
        ("value.x matches `^$`", [true, true, false]),
        (r#"value.x == """#, [true, true, false]),
        (r#"value.x != """#, [false, false, true]),
        (r#"not value.x == """#, [false, false, true]),
        ("value.x == a", [false, false, true]),
        ("value.x != a", [true, true, false]),
        ("value.x is not empty", [false, false, true]),
        ("value.x not matches `^$`", [false, false, true]),
        ("a in list.xs", [false, false, true]),
        ("a not in list.xs", [true, true, false]),
        ("list.xs is not empty", [false, false, true]),
    ] {
        let registered = Registered::with_rule(selector, "selected").await;
        let [missing, empty, present] = expected;
        for (value, expected) in [
            (None, missing),
            (Some(Value::Null), missing),
            (Some(json!("")), empty),
            (Some(json!("a")), present),
        ] {
            let is_selected = registered.service_for(value.clone()).await.is_some();
            assert_eq!(is_selected, expected, "{selector} for {value:?}");
        }
    }
}
