//! Client that sent a request. Its own server knows it, and tells the leader.
//!
//! The message has one text for the credential. A verified user is written there as `"\n{auth revision}\n{name}"`. No
//! client's text can become a user: it loses its leading line breaks, and only a request through etcd's API has users.

use std::sync::Arc;

use spine_core::{
    Dialect, Rejection,
    access::{RequestAuthor, UserLogin},
};
use spine_proto::internal::v1 as proto;
use spine_registry::{Context, registry::Credential};

use crate::trace::SpanContext;

/// Client that sent a request. Its `Debug` output doesn't contain the credential.
#[derive(Clone, Debug, Default)]
pub(super) struct Requester {
    /// Credential of the client.
    pub(super) credential: Option<Credential>,
    /// Network address of the client.
    pub(super) address: Option<Arc<str>>,
    /// API through which the request came.
    pub(super) dialect: Dialect,
    /// Span of the write on the client's server, if the request is traced.
    pub(super) trace: Option<SpanContext>,
    /// As in the [`Context`]. The leader isn't told.
    pub(super) fails_fast: bool,
}

impl Requester {
    /// Author of the client's requests while the registry is open. It has no principal.
    pub(super) fn author(&self) -> RequestAuthor {
        RequestAuthor::new(self.dialect, self.address.clone())
    }

    /// Size in a message to the leader, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let credential = self.credential.as_ref().map_or(0, |credential| match credential {
            Credential::Secret(text) => text.len(),
            Credential::User(_) => encode(credential, self.dialect).len(),
        });
        let address = self.address.as_ref().map_or(0, |address| address.len());
        let trace = self.trace.map_or(0, |span| span.to_string().len());
        (credential + address + trace) as u64 + MESSAGE_OVERHEAD
    }
}

/// Bytes of a [`proto::Requester`] besides its texts.
const MESSAGE_OVERHEAD: u64 = 16;

impl From<&Context> for Requester {
    fn from(cx: &Context) -> Self {
        Self {
            credential: cx.credential.clone(),
            address: cx.peer.clone(),
            dialect: cx.dialect,
            trace: None,
            fails_fast: cx.fails_fast,
        }
    }
}

impl From<&Requester> for proto::Requester {
    fn from(requester: &Requester) -> Self {
        let dialect = match requester.dialect {
            Dialect::Internal => proto::Dialect::Internal,
            Dialect::Native => proto::Dialect::Native,
            Dialect::Consul => proto::Dialect::Consul,
            Dialect::Etcd => proto::Dialect::Etcd,
            Dialect::Probe => proto::Dialect::Probe,
        };
        Self {
            credential: requester.credential.as_ref().map(|credential| encode(credential, requester.dialect)),
            address: requester.address.as_deref().map(str::to_owned),
            dialect: dialect.into(),
            trace: requester.trace.map(|span| span.to_string()),
        }
    }
}

impl TryFrom<proto::Requester> for Requester {
    type Error = Rejection;

    fn try_from(requester: proto::Requester) -> Result<Self, Rejection> {
        let dialect = match proto::Dialect::try_from(requester.dialect) {
            Ok(proto::Dialect::Internal) => Dialect::Internal,
            Ok(proto::Dialect::Native) => Dialect::Native,
            Ok(proto::Dialect::Consul) => Dialect::Consul,
            Ok(proto::Dialect::Etcd) => Dialect::Etcd,
            Ok(proto::Dialect::Probe) => Dialect::Probe,
            Ok(proto::Dialect::Unspecified) | Err(_) => {
                let text = format!("a forwarded request came through an unknown API: {}", requester.dialect);
                return Err(Rejection::Invalid(text.into()));
            }
        };
        Ok(Self {
            credential: requester.credential.map(|text| decode(&text, dialect)),
            address: requester.address.map(Into::into),
            dialect,
            trace: requester.trace.and_then(|header| Some(SpanContext::parse(&header)?.0)),
            fails_fast: false,
        })
    }
}

fn encode(credential: &Credential, dialect: Dialect) -> String {
    match credential {
        Credential::Secret(text) if dialect == Dialect::Etcd => text.trim_start_matches('\n').to_owned(),
        Credential::Secret(text) => text.to_string(),
        Credential::User(login) => {
            format!("\n{}\n{}", login.verified_at.map_or_default(|at| at.to_string()), login.user)
        }
    }
}

fn decode(text: &str, dialect: Dialect) -> Credential {
    let user =
        text.strip_prefix('\n').filter(|_| dialect == Dialect::Etcd).and_then(|text| text.split_once('\n'));
    match user {
        Some((verified_at, user)) => {
            Credential::User(UserLogin { user: user.into(), verified_at: verified_at.parse().ok() })
        }
        None => Credential::Secret(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requester(dialect: Dialect) -> Requester {
        Requester {
            trace: None,
            credential: Some(Credential::Secret("s3cret".into())),
            address: Some("10.0.0.7:4711".into()),
            dialect,
            fails_fast: false,
        }
    }

    #[test]
    fn a_user_is_encoded_as_in_release_0_7_and_counts_only_in_the_api_of_etcd() {
        for (verified_at, text) in [(Some(7), "\n7\na\nb"), (None, "\n\na\nb")] {
            let login = UserLogin { user: "a\nb".into(), verified_at };
            assert_eq!(encode(&Credential::User(login.clone()), Dialect::Etcd), text);
            assert!(matches!(decode(text, Dialect::Etcd), Credential::User(decoded) if decoded == login));
            for dialect in [Dialect::Consul, Dialect::Native] {
                assert!(matches!(decode(text, dialect), Credential::Secret(_)));
            }
        }
    }

    #[test]
    fn no_secret_becomes_a_user() {
        for text in ["\n\nroot", "\n7\nroot", "\n\n\nroot", "7\nroot", "\n"] {
            let sent = encode(&Credential::Secret(text.into()), Dialect::Etcd);
            assert_eq!(encode(&Credential::Secret(text.into()), Dialect::Consul), text);
            assert!(matches!(decode(&sent, Dialect::Etcd), Credential::Secret(_)), "{text:?}");
        }
    }

    #[test]
    fn the_leader_learns_everything_about_the_client() {
        let dialects = [Dialect::Internal, Dialect::Native, Dialect::Consul, Dialect::Etcd, Dialect::Probe];
        for dialect in dialects {
            let sent = proto::Requester::from(&requester(dialect));
            let received = Requester::try_from(sent).unwrap();
            assert_eq!(received.author(), requester(dialect).author());
            assert_eq!(received.credential.unwrap().secret(), "s3cret");
        }
        let unknown = proto::Requester { dialect: 99, ..proto::Requester::default() };
        assert!(matches!(Requester::try_from(unknown), Err(Rejection::Invalid(_))));
    }

    #[test]
    fn debug_output_hides_the_credential() {
        let requester = requester(Dialect::Consul);
        let forwarded =
            proto::Forwarded { requester: Some((&requester).into()), ..proto::Forwarded::default() };
        for text in [format!("{requester:?}"), format!("{forwarded:#?}")] {
            assert!(text.contains("10.0.0.7") && text.contains("Consul"), "{text}");
            assert!(!text.contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn the_stated_size_covers_the_message() {
        let requester = requester(Dialect::Etcd);
        let message = proto::Requester::from(&requester);
        assert!(prost::Message::encoded_len(&message) as u64 <= requester.bytes());
    }
}
