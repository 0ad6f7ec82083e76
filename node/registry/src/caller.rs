//! Identity with which a request was sent: a secret that is still to be checked, or a user that is already
//! verified.
//!
//! [`Context`] and the message that forwards a write have one field for both, a text. Neither can get another
//! field: programs build a `Context` with a literal, and servers of release 0.4.0 read the message. Only this
//! module knows how a user is written in that text: `"\n{auth revision}\n{name}"`.
//!
//! No text of a client can become a user:
//! - The text counts as a user only in a request through etcd's API.
//! - That API sets the credential only with [`Context::set_caller`], which never gives a secret this form.

use spine_core::{Dialect, access::UserLogin};

use crate::registry::{Context, Credential};

/// Identity with which a request was sent.
#[derive(Clone, Debug)]
pub enum Caller {
    /// The client has presented nothing.
    Anonymous,
    /// Text that the client has presented: a token, a grant or a JWT. The authorizer checks it.
    Secret(Credential),
    /// User of etcd's API whose token or certificate a server has verified.
    VerifiedUser(UserLogin),
}

impl Caller {
    /// Decodes the credential of a request through `dialect`.
    pub(crate) fn decode(credential: Option<&Credential>, dialect: Dialect) -> Self {
        let Some(credential) = credential else {
            return Self::Anonymous;
        };
        credential.login(dialect).map_or_else(|| Self::Secret(credential.clone()), Self::VerifiedUser)
    }
}

impl Context {
    /// Identity with which the request was sent.
    pub fn caller(&self) -> Caller {
        Caller::decode(self.credential.as_ref(), self.dialect)
    }

    /// Sets the identity with which the request was sent. A secret loses its leading line breaks.
    pub fn set_caller(&mut self, caller: Caller) {
        self.credential = match caller {
            Caller::Anonymous => None,
            Caller::Secret(Credential(text)) if text.starts_with('\n') => {
                Some(Credential(text.trim_start_matches('\n').into()))
            }
            Caller::Secret(secret) => Some(secret),
            Caller::VerifiedUser(login) => Some(Credential::of_login(&login)),
        };
    }
}

// Public only because they were in release 0.4.0. Use `Caller`.
impl Credential {
    /// Encodes a verified user.
    pub fn of_login(login: &UserLogin) -> Self {
        let verified_at = login.verified_at.map_or_default(|at| at.to_string());
        Self(format!("\n{verified_at}\n{}", login.user).into())
    }

    /// Decodes the verified user of a request through `dialect`.
    pub fn login(&self, dialect: Dialect) -> Option<UserLogin> {
        let text = self.0.strip_prefix('\n').filter(|_| dialect == Dialect::Etcd)?;
        let (verified_at, user) = text.split_once('\n')?;
        Some(UserLogin { user: user.into(), verified_at: verified_at.parse().ok() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_encoded_as_in_release_0_4_and_counts_only_in_the_api_of_etcd() {
        for (verified_at, text) in [(Some(7), "\n7\na\nb"), (None, "\n\na\nb")] {
            let login = UserLogin { user: "a\nb".into(), verified_at };
            let mut cx = Context::new(Dialect::Etcd);
            cx.set_caller(Caller::VerifiedUser(login.clone()));
            assert_eq!(&*cx.credential.as_ref().unwrap().0, text);
            assert!(matches!(cx.caller(), Caller::VerifiedUser(decoded) if decoded == login));
            for dialect in [Dialect::Consul, Dialect::Native] {
                assert!(matches!(Context { dialect, ..cx.clone() }.caller(), Caller::Secret(_)));
            }
        }
    }

    #[test]
    fn no_secret_becomes_a_user() {
        for text in ["\n\nroot", "\n7\nroot", "\n\n\nroot", "7\nroot", "\n"] {
            let mut cx = Context::new(Dialect::Etcd);
            cx.set_caller(Caller::Secret(Credential(text.into())));
            assert!(matches!(cx.caller(), Caller::Secret(_)), "{text:?}");
        }
    }
}
