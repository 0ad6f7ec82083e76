//! `Debug` output of messages with values of secrets, which hides them.

use std::fmt;

use crate::v1::{AccessToken, GetLeafResponse, GetSecretResponse, PreparedQueryDefinition, PutSecretRequest};

impl fmt::Debug for PutSecretRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PutSecretRequest")
            .field("name", &self.name)
            .field("expected_version", &self.expected_version)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for GetSecretResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GetSecretResponse").field("version", &self.version).finish_non_exhaustive()
    }
}

impl fmt::Debug for GetLeafResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GetLeafResponse").field("uri", &self.uri).finish_non_exhaustive()
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessToken").field("accessor_id", &self.accessor_id).finish_non_exhaustive()
    }
}

impl fmt::Debug for PreparedQueryDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreparedQueryDefinition").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Shows only the names of messages whose content is secret, or may be.
macro_rules! opaque {
    ($($message:ident),+) => {$(
        impl fmt::Debug for crate::v1::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message)).finish_non_exhaustive()
            }
        }
    )+};
}

opaque!(AddLinkRequest, EnrollRequest, EnrollResponse, InviteResponse, Object, PutObjectRequest);
opaque!(CreateFirstTokenRequest, CreateFirstTokenResponse, RestoreSnapshotRequest, Subscription);
