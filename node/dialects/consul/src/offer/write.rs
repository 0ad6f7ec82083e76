//! Requests of programs that change what their host offers.

use std::sync::Arc;

use http::{Method, Uri};
use percent_encoding::percent_decode_str;
use spine_core::{CheckId, InstanceId, Status};
use spine_model::{Ignored, Reader};

use super::{CheckOffer, InvalidOffer, ServiceOffer};
use crate::{agent::maintenance, body::CheckUpdateBody, error::Failure, params::Params, routes::check_realm};

/// Change of a host's services or checks.
#[derive(Clone, Debug, PartialEq)]
pub enum HostWrite {
    /// Registration of a service.
    Service {
        /// The service.
        service: Box<ServiceOffer>,
        /// Its checks.
        checks: Vec<CheckOffer>,
        /// True if its other checks are removed.
        replaces_checks: bool,
    },
    /// Registration of a check, or the beginning of a maintenance.
    Check(Box<CheckOffer>),
    /// Removal of a service with its checks.
    RemoveService(InstanceId),
    /// Removal of a check.
    RemoveCheck(CheckId),
    /// End of the maintenance of a service, or of the host.
    EndMaintenance {
        /// The service.
        service: Option<InstanceId>,
        /// Check that is the maintenance.
        check: CheckId,
    },
    /// Report to a TTL check. The id may also be that of its service.
    Report {
        /// The check.
        check: CheckId,
        /// Its status.
        status: Status,
        /// Its output.
        output: Arc<str>,
    },
}

impl HostWrite {
    /// Decodes a request for an agent in this datacenter, if that is known. `None` if it isn't such a change.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn decode(
        method: &Method,
        uri: &Uri,
        body: &[u8],
        datacenter: Option<&str>,
    ) -> Result<Option<Self>, InvalidOffer> {
        Self::decode_reporting(method, uri, body, datacenter, &mut Ignored::default())
    }

    /// Like [`decode`](Self::decode), and sets `ignored` to the fields of the body that have no effect.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn decode_reporting(
        method: &Method,
        uri: &Uri,
        body: &[u8],
        datacenter: Option<&str>,
        ignored: &mut Ignored,
    ) -> Result<Option<Self>, InvalidOffer> {
        let Some(call) = uri.path().strip_prefix("/v1/agent/") else { return Ok(None) };
        if method != Method::PUT && (method != Method::POST || call != "service/register") {
            return Ok(None);
        }
        let params = Params::parse(uri.query().unwrap_or_default());
        check_realm(datacenter.or(params.text("dc")).unwrap_or_default(), &params)?;
        Ok(Self::of_call(call, &params, body, ignored)?)
    }

    fn of_call(
        call: &str,
        params: &Params,
        body: &[u8],
        ignored: &mut Ignored,
    ) -> Result<Option<Self>, Failure> {
        let parts: Vec<_> = call.splitn(3, '/').collect();
        let name = parts.get(2).copied().unwrap_or_default();
        let name = percent_decode_str(name).decode_utf8().map_err(|_| Failure::PathEncoding)?;
        let note = params.text("note").unwrap_or_default();
        Ok(Some(match parts[..] {
            ["service", "register"] => {
                let service;
                (service, *ignored) = Reader::REQUEST.read_json(body)?;
                let (service, checks) = ServiceOffer::validated(service, ignored)?;
                let replaces_checks = params.switch("replace-existing-checks")?.unwrap_or(false);
                Self::Service { service: service.into(), checks, replaces_checks }
            }
            ["service", "deregister", _] => Self::RemoveService(InstanceId::parse(&name)?),
            ["service", "maintenance", _] => Self::maintenance(Some(InstanceId::parse(&name)?), params)?,
            ["maintenance"] => Self::maintenance(None, params)?,
            ["check", "register"] => {
                let check;
                (check, *ignored) = Reader::REQUEST.read_json(body)?;
                Self::Check(CheckOffer::validated(&check, ignored)?.into())
            }
            ["check", "deregister", _] => Self::RemoveCheck(CheckId::parse(&name)?),
            ["check", "pass", _] => Self::report(&name, Status::Passing, note)?,
            ["check", "warn", _] => Self::report(&name, Status::Warning, note)?,
            ["check", "fail", _] => Self::report(&name, Status::Critical, note)?,
            ["check", "update", _] => {
                let (body, _) = Reader::REQUEST.read_json::<CheckUpdateBody>(body)?;
                let status = Status::parse(&body.status).ok_or(Failure::InvalidStatus(body.status))?;
                Self::report(&name, status, &body.output)?
            }
            _ => return Ok(None),
        }))
    }

    fn maintenance(service: Option<InstanceId>, params: &Params) -> Result<Self, Failure> {
        if maintenance::enable(params)? {
            return Ok(Self::Check(CheckOffer::maintenance(service, params.text("reason"))?.into()));
        }
        Ok(Self::EndMaintenance { check: maintenance::check(service.clone(), None)?.id, service })
    }

    fn report(check: &str, status: Status, output: &str) -> Result<Self, Failure> {
        Ok(Self::report_to(CheckId::parse(check)?, status, output))
    }
}
