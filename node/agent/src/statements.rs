//! Questions to the servers about the rights of a client, and what the agent remembers of the answers.

use http::{HeaderValue, StatusCode};
use spine_consul::{
    host::{RIGHTS, Statement},
    limits::HOST_RIGHTS_ASKED_MAX,
};

use super::{
    host::Host,
    offers::Right,
    servers::{Answer, ServerRequest},
    tokens::TokenHash,
};

/// Rights of a token about which the agent asks with a request.
pub(super) struct Inquiry {
    token: TokenHash,
    asked: Vec<Right>,
}

impl Inquiry {
    /// Adds the question to a request.
    pub(super) fn attach(request: &mut ServerRequest, token: TokenHash, mut asked: Vec<Right>) -> Self {
        asked.sort();
        asked.dedup();
        let sent =
            serde_json::to_vec(&asked[..asked.len().min(HOST_RIGHTS_ASKED_MAX)]).expect("it has no maps");
        // Without the header, the server would make no statement.
        let sent = HeaderValue::from_bytes(&sent).unwrap_or(NO_RIGHTS);
        request.headers.insert(RIGHTS, sent);
        Self { token, asked }
    }
}

/// Question that asks only when a credential expires.
pub(super) const NO_RIGHTS: HeaderValue = HeaderValue::from_static("[]");

impl Host {
    /// Remembers a server's answer to an inquiry. A denial without a statement counts against all rights that
    /// were asked for.
    ///
    /// Only a success adds rights: a server that is cut off may not know that they have ended.
    pub(super) fn learn_rights(&self, Inquiry { token, asked }: &Inquiry, answer: &Answer) {
        let is_success = answer.status.is_success();
        if !is_success && answer.status != StatusCode::FORBIDDEN {
            return;
        }
        let Some(statement) = answer.statement().or_else(|| (!is_success).then(Statement::default)) else {
            return;
        };
        let mut rights = self.store.get().rights.clone();
        rights.deny(token, asked, &statement);
        if is_success {
            rights.grant(token, &statement);
        }
        // A change copies all offers, and most answers are those to heartbeats.
        if rights != self.store.get().rights {
            self.store.change(|stored| stored.rights = rights);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use spine_consul::offer::HostWrite;
    use spine_core::{ServiceName, WallTime, access::Mode};

    use super::*;
    use crate::{
        lease::Presence,
        offers::{Origin, Source},
        programs::{ProgramWrite, WriteForm, Written},
        servers::tests::{MockServer, OK},
        store::Store,
    };

    fn service(name: &str) -> Right {
        Right::Service(ServiceName::parse(name).unwrap())
    }

    fn decode(target: &str, body: &str) -> HostWrite {
        HostWrite::decode(&Method::PUT, &target.parse().unwrap(), body.as_bytes(), None).unwrap().unwrap()
    }

    #[tokio::test]
    async fn a_success_without_a_statement_proves_no_right() {
        let (host, _place) = MockServer::start(OK).await.host().await;
        host.presence.send_replace(Presence::Registered);
        host.store.change(|stored| stored.rights.mode = Some(Mode::Writes));
        for (token, call, body) in [
            ("owner", "service/register", r#"{"Name": "pay", "Check": {"TTL": "1h"}}"#),
            ("other", "service/maintenance/pay?enable=false", ""),
            ("other", "maintenance?enable=false", ""),
            ("other", "check/pass/service:pay", ""),
            ("other", "service/deregister/pay", ""),
        ] {
            let target = format!("/v1/agent/{call}");
            let (write, request) = (decode(&target, body), ServerRequest::own(Method::PUT, target, ""));
            let response = host
                .write(ProgramWrite { write, token: Some(token.into()), request, form: WriteForm::Http })
                .await;
            assert!(matches!(response, Ok(Written::Accepted(_))), "{call}");
        }
        let (rights, hash) = (&host.store.get().rights, |token: &str| TokenHash::of(Some(&token.into())));
        assert!(!rights.knows(&hash("owner"), WallTime(0)));
        assert!(!rights.knows(&hash("other"), WallTime(0)));
    }

    #[tokio::test]
    async fn a_store_of_0_5_keeps_the_rights_that_its_accepted_registrations_prove() {
        let place = tempfile::tempdir().unwrap();
        let store = Store::open(place.path());
        for (name, accepted_on) in [("pay", Some(spine_core::Index(1))), ("pending", None)] {
            let write = decode("/v1/agent/service/register", &format!(r#"{{"Name": "{name}"}}"#));
            let source = Source::new(Origin::Api, Some("owner".into()), accepted_on);
            store.change(|stored| stored.offers.apply(&write, &source));
        }
        store.flush().await.unwrap();
        let [owner, other] = ["owner", "other"].map(|token| TokenHash::of(Some(&token.into())));
        let inferred = [
            (&owner, service("pay")),
            (&owner, service("pending")),
            (&other, service("pay")),
            (&other, Right::Node),
            (&other, Right::Agent),
        ];
        let file = place.path().join("offers.json");
        let granted = format!(r#""granted":{}"#, serde_json::to_string(&inferred).unwrap());
        let old = std::fs::read_to_string(&file).unwrap().replace(r#""granted":[]"#, &granted);
        std::fs::write(file, old).unwrap();
        let rights = &Store::open(place.path()).get().rights;
        let kept = inferred.map(|(token, right)| rights.allows(token, &right, WallTime(0)));
        assert_eq!(kept, [true, false, false, false, true]);
    }
}
