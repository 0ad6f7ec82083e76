//! Newcomer's side of the calls with which it joins a cluster and renews its certificate.
//!
//! Keys and the token are on the disk before the cluster hears of them, so a call whose answer was lost can
//! be repeated.

use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject};
use serde::{Deserialize, Serialize};
use spine_core::WallTime;
use spine_proto::v1::{self, IdentityRole, enrollment_client::EnrollmentClient};
use tonic::{Code, Response, Status, transport::Channel};

use crate::{
    Error, Fingerprint, IdentityDirectory, Invitation, Role,
    connection::{Trust, connect},
    directory::read_text,
    lineage::Lineage,
    sha256, update_private,
};

/// Default port of the native API.
const GRPC_PORT: u16 = 8502;

/// Host or operator that has joined a cluster, and what it knows of that cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolled {
    /// Role.
    pub role: Role,
    /// Name of the host's node, or of the operator.
    pub name: String,
    /// Name of the datacenter.
    pub datacenter: String,
    /// Addresses of the servers' native API, as `HOST:PORT`.
    pub grpc_addresses: Vec<String>,
    /// Addresses of their HTTPS ports.
    pub https_addresses: Vec<String>,
    /// URLs of their ports for etcd's API.
    pub etcd_urls: Vec<String>,
}

impl Enrolled {
    /// Name that the certificates of all servers carry.
    pub fn server_name(&self) -> String {
        format!("server.{}.spine", self.datacenter)
    }
}

/// Joins a cluster as a host or an operator, and stores the identity.
///
/// # Errors
/// [`Error`]. The call may be repeated after any of them.
pub async fn enroll(
    directory: &IdentityDirectory,
    invitation: &Invitation,
    name: &str,
) -> Result<Enrolled, Error> {
    let response = enroll_server(directory, invitation, name).await?;
    store(directory, invitation.role, name, response)
}

/// Uses an invitation, and returns the cluster's answer. A server stores that itself.
///
/// # Errors
/// As for [`enroll`].
pub async fn enroll_server(
    directory: &IdentityDirectory,
    invitation: &Invitation,
    name: &str,
) -> Result<v1::EnrollResponse, Error> {
    let mut new_files = vec![directory.key_file(), directory.token_file(), directory.signing_key_file()];
    new_files.retain(|file| !file.exists());
    let proof = Some(proof(directory, invitation.role, name)?);
    let request = v1::EnrollRequest { secret: invitation.secret.0.to_vec().into(), proof };
    let answer = ask_any(&invitation.servers, &Trust::Pinned(invitation.fingerprint), |mut client| {
        let request = request.clone();
        async move { client.enroll(request).await }
    })
    .await;
    // After any other error the cluster may know the keys, and a repetition needs them.
    if let Err(Error::Refused(_)) = answer {
        for file in new_files {
            // A key that stays gives no right.
            let _ = std::fs::remove_file(file);
        }
    }
    answer
}

/// Fetches and stores the present CAs and addresses, and for a host a new certificate. `also` are further
/// addresses of servers, for the case that all stored ones have been replaced.
///
/// # Errors
/// [`Error`]. The stored identity then stays as it is.
pub async fn renew(directory: &IdentityDirectory, also: &[String]) -> Result<Enrolled, Error> {
    renew_or_enroll(directory, also, None).await
}

/// Renews like [`renew`]. If a restore has made the identity unknown, this joins again with the invitation.
///
/// # Errors
/// As there.
pub async fn renew_or_enroll(
    directory: &IdentityDirectory,
    also: &[String],
    invitation: Option<&Invitation>,
) -> Result<Enrolled, Error> {
    let absent = || Error::Malformed(format!("{} holds no identity", directory.path().display()));
    let enrolled = directory.enrolled()?.ok_or_else(absent)?;
    let all = |text: &str| {
        let found: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
        Some(found).filter(|found| !found.is_empty())
    };
    let certificates = directory.read(&directory.certificate_file(), all)?.unwrap_or_default();
    let mut certificates = certificates.into_iter().map(|certificate| certificate.to_vec().into());
    let proof = Some(proof(directory, enrolled.role, &enrolled.name)?);
    let renewal = v1::RenewIdentityRequest {
        proof: proof.clone(),
        certificate: certificates.next().unwrap_or_default(),
        chain: certificates.collect(),
    };
    let enrollment = invitation.map(|it| v1::EnrollRequest { secret: it.secret.0.to_vec().into(), proof });
    let call = |mut client: EnrollmentClient<Channel>| {
        let (renewal, enrollment) = (renewal.clone(), enrollment.clone());
        async move {
            match (client.renew(renewal).await, enrollment) {
                (Err(status), Some(enrollment)) if is_unknown_identity(&status) => {
                    client.enroll(enrollment).await
                }
                (answer, _) => answer,
            }
        }
    };
    let servers = [also, &enrolled.grpc_addresses].concat();
    let (lineage, trust) = (Lineage::read(directory)?, Trust::roots(&read_text(&directory.ca_file())?));
    let response = ask_own_cluster(&lineage, &trust, &servers, call).await?;
    store(directory, enrolled.role, &enrolled.name, response)
}

/// Makes a call at the cluster of an identity, or else at one that was restored from its backup.
pub(crate) async fn ask_own_cluster<F: Future<Output = Result<Response<v1::EnrollResponse>, Status>>>(
    lineage: &Lineage,
    trust: &Trust,
    servers: &[String],
    call: impl Fn(EnrollmentClient<Channel>) -> F,
) -> Result<v1::EnrollResponse, Error> {
    let (mut failures, mut restored) = (Failures::default(), None);
    for address in grpc_addresses(servers) {
        match failures.ask(&address, trust, &call).await? {
            // The backup's CA has certified its CA. The original has precedence, if it still has a quorum.
            Some(response) if lineage.is_newly_restored(&response) => restored = Some(response),
            Some(response) => return Ok(response),
            None => {}
        }
    }
    if let Some(response) = restored {
        return Ok(response);
    }
    for (address, _) in &failures.foreign {
        let vouchers = describe_unverified(address).await.map_or_default(|server| server.vouchers);
        let now = WallTime(UnixTime::now().as_secs().saturating_mul(1_000));
        if let Some(ca) = lineage.vouched_ca(&vouchers, now) {
            return ask_any(std::slice::from_ref(address), &Trust::Pinned(ca), call).await;
        }
    }
    Err(failures.into())
}

/// Asks the server at `HOST:PORT` who it is.
///
/// # Errors
/// It doesn't answer, speaks no TLS, or has the certificate of another CA.
pub async fn describe(address: &str, fingerprint: Fingerprint) -> Result<v1::DescribeResponse, Error> {
    describe_with(address, &Trust::Pinned(fingerprint)).await
}

/// Asks the same whatever certificate the server has, so anybody may have answered.
///
/// # Errors
/// It doesn't answer, or speaks no TLS.
pub async fn describe_unverified(address: &str) -> Result<v1::DescribeResponse, Error> {
    describe_with(address, &Trust::Unverified).await
}

async fn describe_with(address: &str, trust: &Trust) -> Result<v1::DescribeResponse, Error> {
    let response = connect(address, trust).await?.describe(v1::DescribeRequest {}).await;
    response
        .map(Response::into_inner)
        .map_err(|status| Error::Unreachable(format!("{address}: {}", status.message())))
}

fn proof(directory: &IdentityDirectory, role: Role, name: &str) -> Result<v1::IdentityProof, Error> {
    let authority_key = match role {
        Role::Operator => directory.signing_key()?.public().to_bytes().to_vec(),
        Role::Server | Role::Host | Role::Cluster => Vec::new(),
    };
    directory.key()?.prove(v1::IdentityClaim {
        role: IdentityRole::from(role).into(),
        name: name.to_owned(),
        token_hash: sha256(directory.token()?.as_bytes()).to_vec().into(),
        authority_key: authority_key.into(),
        ..v1::IdentityClaim::default()
    })
}

fn store(
    directory: &IdentityDirectory,
    role: Role,
    name: &str,
    response: v1::EnrollResponse,
) -> Result<Enrolled, Error> {
    update_private(&directory.ca_file(), &response.ca_certificates)?;
    if !response.certificate.is_empty() {
        update_private(&directory.certificate_file(), &response.certificate)?;
    }
    // After the roots: with this file alone, the voucher that has led here would be refused.
    Lineage::store(directory, &response)?;
    let v1::EnrollResponse { datacenter, grpc_addresses, https_addresses, etcd_urls, .. } = response;
    let enrolled =
        Enrolled { role, name: name.to_owned(), datacenter, grpc_addresses, https_addresses, etcd_urls };
    // Last, because it says that the other files are complete.
    directory.set_enrolled(&enrolled)?;
    Ok(enrolled)
}

/// Makes a call at one server after the other, until one answers it.
pub(crate) async fn ask_any<T, F: Future<Output = Result<Response<T>, Status>>>(
    servers: &[String],
    trust: &Trust,
    call: impl Fn(EnrollmentClient<Channel>) -> F,
) -> Result<T, Error> {
    let mut failures = Failures::default();
    for address in grpc_addresses(servers) {
        if let Some(response) = failures.ask(&address, trust, &call).await? {
            return Ok(response);
        }
    }
    Err(failures.into())
}

/// Servers that haven't answered a call.
#[derive(Default)]
struct Failures {
    /// Reasons that may pass.
    silent: Vec<String>,
    /// Addresses with the certificate of another CA.
    foreign: Vec<(String, Error)>,
}

impl Failures {
    /// Makes a call at one server. `None` if another server should be asked.
    async fn ask<T, F: Future<Output = Result<Response<T>, Status>>>(
        &mut self,
        address: &str,
        trust: &Trust,
        call: &impl Fn(EnrollmentClient<Channel>) -> F,
    ) -> Result<Option<T>, Error> {
        match connect(address, trust).await {
            Ok(client) => match call(client).await {
                Ok(response) => return Ok(Some(response.into_inner())),
                Err(status) if is_final(&status) => return Err(Error::Refused(status.message().to_owned())),
                Err(status) => self.silent.push(format!("{address}: {}", status.message())),
            },
            Err(error @ Error::OtherCluster(_)) => self.foreign.push((address.to_owned(), error)),
            Err(error) => self.silent.push(error.to_string()),
        }
        Ok(None)
    }
}

impl From<Failures> for Error {
    fn from(Failures { silent, foreign }: Failures) -> Self {
        match foreign.into_iter().next() {
            // One address may have gone to another cluster while the right servers restart.
            Some((_, error)) if !silent.is_empty() => {
                Self::Unreachable(format!("{error}; {}", silent.join("; ")))
            }
            Some((_, error)) => error,
            None => Self::Unreachable(format!("no server answers: {}", silent.join("; "))),
        }
    }
}

fn is_unknown_identity(status: &Status) -> bool {
    status.metadata().get("spine-code").is_some_and(|code| code == "unknown_identity")
}

/// Returns true if no other server and no later attempt would give another answer.
fn is_final(status: &Status) -> bool {
    !matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::Aborted
            | Code::ResourceExhausted
    )
}

/// Addresses of the native API, each once. One without a port, or with the default port of another API, stands for the
/// default port of the native API.
pub fn grpc_addresses(servers: &[String]) -> Vec<String> {
    let mut addresses = Vec::new();
    for server in servers {
        let server = server.split_once("://").map_or(server.as_str(), |(_, rest)| rest).trim_end_matches('/');
        let address = match server.rsplit_once(':') {
            _ if server.parse::<std::net::Ipv6Addr>().is_ok() => format!("[{server}]:{GRPC_PORT}"),
            Some((host, "8300" | "8500" | "8501")) => format!("{host}:{GRPC_PORT}"),
            Some((_, port)) if !port.ends_with(']') => server.to_owned(),
            _ => format!("{server}:{GRPC_PORT}"),
        };
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_address_of_a_server_leads_to_its_native_api() {
        let given =
            ["a", "https://a:8501/", "b:8300", "c:9000", "::1", "[::1]", "[::2]:9000"].map(str::to_owned);
        assert_eq!(grpc_addresses(&given), ["a:8502", "b:8502", "c:9000", "[::1]:8502", "[::2]:9000"]);
    }
}
