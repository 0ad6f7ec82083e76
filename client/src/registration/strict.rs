//! Protection against servers before 0.6, which would register an instance without the fields that they don't
//! know: outside of the mesh, or with a check that never passes.

use spine_proto::v1::{self, ExistingChecks, check_definition::Kind};

use crate::error::Error;

/// Gives a request that sets such a field a value that these servers refuse.
pub(crate) fn guard(mut request: v1::RegisterRequest) -> v1::RegisterRequest {
    let has_new_service = request.service.as_ref().is_some_and(|service| {
        service.proxy.is_some() || service.is_mesh_native() || service.enable_tag_override()
    });
    let is_new = |check: &v1::CheckDefinition| matches!(check.kind, Some(Kind::Alias(_) | Kind::External(_)));
    if has_new_service || request.sidecar.is_some() || request.checks.iter().any(is_new) {
        request.set_existing_checks(match ExistingChecks::try_from(request.existing_checks) {
            Ok(ExistingChecks::Unspecified | ExistingChecks::Replace) => ExistingChecks::ReplaceStrict,
            Ok(ExistingChecks::Keep) => ExistingChecks::KeepStrict,
            Ok(ExistingChecks::Overwrite) => ExistingChecks::OverwriteStrict,
            _ => return request,
        });
    }
    request
}

/// Explains the refusal of such a server.
pub(crate) fn explain(error: Error) -> Error {
    let is_strict = |message: &str| {
        message.strip_prefix("unknown existing_checks ").is_some_and(|value| ["4", "5", "6"].contains(&value))
    };
    match error {
        Error::Refused(refusal) if is_strict(&refusal.message) => Error::too_old(
            "unsupported",
            "the mesh, tag override, and alias or external checks in native registrations",
        ),
        error => error,
    }
}
