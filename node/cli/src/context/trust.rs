//! CAs of a context that was added by its settings. It has no identity to renew, but a server that it trusts names the
//! present CAs. Otherwise the context would stop working after a few rotations.

use std::path::Path;

use rustls::pki_types::{CertificateDer, pem::PemObject};
use spine_client::{Client, Context, Error};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::write_private;

use crate::exit::{Failure, tls_error};

/// File of the context with the fetched CAs. The user's own file may be shared, so it is never changed.
const FETCHED: &str = "fetched-ca.pem";
const KEY: &str = "SPINE_CA_FILE=";

/// Stores the cluster's present CAs in a context.
pub(crate) async fn refresh(context: &Context) -> Result<(), Failure> {
    let nothing = |reason: &str| {
        let (name, file) = (context.name(), context.file().display());
        Failure::Usage(format!(
            "the context {name} wasn't added by an invitation, and {reason}, so there is nothing to fetch; its settings are in {file}"
        ))
    };
    let files = context.tls_files();
    let builder = || Client::builder(context.addresses()).wait_for_server(false).tls_files(&files);
    let Some(file) = files.ca.as_ref().filter(|_| !context.addresses().contains("http://")) else {
        return Err(nothing("it verifies no server by a CA file"));
    };
    let mut certificates = match builder()?.build()?.identities().ca_certificates().await {
        Err(Error::Refused(_)) => String::new(),
        answer => answer?,
    };
    if certificates.is_empty() {
        return Err(nothing("its cluster has no CA of its own, or is older than 0.7"));
    }
    match builder()?.ca_certificates(&*certificates).build()?.members.server_status().await {
        Err(error) if tls_error(&error).is_some() => {
            return Err(nothing("its servers use another CA than their cluster's"));
        }
        status => drop(status?),
    }
    // Other tools get this file too, and may need the CA of a load balancer.
    certificates.extend(foreign_certificates(&spine_file::read_text(file, SMALL_FILE_BYTES_MAX)?));
    write_private(&context.file().with_file_name(FETCHED), certificates.as_bytes())?;
    let settings = spine_file::read_text(context.file(), SMALL_FILE_BYTES_MAX)?;
    let others = settings.lines().filter(|line| !line.trim_start().starts_with(KEY));
    let settings: String = others.flat_map(|line| [line, "\n"]).chain([KEY, FETCHED, "\n"]).collect();
    write_private(context.file(), settings.as_bytes())?;
    Ok(())
}

/// Certificates in a PEM file that aren't those of a cluster's CA.
fn foreign_certificates(file: &str) -> impl Iterator<Item = &str> {
    let is_foreign = |block: &&str| {
        let name = spine_identity::CA_NAME.as_bytes();
        CertificateDer::from_pem_slice(block.as_bytes())
            .is_ok_and(|der| !der.windows(name.len()).any(|it| it == name))
    };
    file.split_inclusive("-----END CERTIFICATE-----")
        .filter(is_foreign)
        .flat_map(|block| [block.trim(), "\n"])
}

/// True if the stored settings are the given ones, apart from CAs that were fetched since.
pub(super) fn is_same_context(stored: &str, given: &str) -> bool {
    let is_compared = |line: &&str| !has_fetched(stored) || !line.starts_with(KEY);
    stored.lines().filter(is_compared).eq(given.lines().filter(is_compared))
}

/// True if a context with these settings trusts fetched CAs.
pub(super) fn has_fetched(settings: &str) -> bool {
    settings.lines().any(|line| line.strip_prefix(KEY) == Some(FETCHED))
}

/// Makes a context that is added again trust the `given` file too. That may be older or newer than what was fetched.
pub(super) fn add_to_fetched(settings_file: &Path, given: &Path) -> Result<(), Failure> {
    let file = settings_file.with_file_name(FETCHED);
    let (fetched, given) = (
        spine_file::read_text(&file, SMALL_FILE_BYTES_MAX)?,
        spine_file::read_text(given, SMALL_FILE_BYTES_MAX)?,
    );
    if !fetched.contains(given.trim()) {
        write_private(&file, format!("{fetched}{}\n", given.trim()).as_bytes())?;
    }
    Ok(())
}
