//! Certificates of servers and clients, in files.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use rcgen::KeyPair;
use spine_core::WallTime;
use spine_node::{
    peer::PeerTlsSettings,
    tls::{
        PemFile, TlsMode,
        authority::{Authority, IssuedCertificate},
        server_name,
    },
    world::clock::{Clock, OsClock},
};

/// A CA in a directory of its own, with the certificates that it has signed.
pub struct Certificates {
    directory: tempfile::TempDir,
    authority: Authority,
}

/// Files with a certificate and its private key.
pub struct KeyFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Certificates {
    pub fn new() -> Self {
        Self::at(OsClock.wall())
    }

    /// Certificates that are valid from `now` on, and those of servers and clients for a day.
    pub fn at(now: WallTime) -> Self {
        let made = Self {
            directory: tempfile::tempdir().unwrap(),
            authority: Authority::create(now).unwrap(),
        };
        fs::write(made.ca(), made.authority.own().unwrap().certificate).unwrap();
        made
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn ca(&self) -> PathBuf {
        self.directory().join("ca.pem")
    }

    /// Certificate of a server on this machine.
    pub fn server(&self) -> KeyFiles {
        self.server_named(&server_name("dc1"))
    }

    pub fn server_named(&self, name: &str) -> KeyFiles {
        let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        self.save(name, &self.authority.server(name, &hosts, 1).unwrap())
    }

    pub fn client(&self) -> KeyFiles {
        self.save("client", &self.authority.client("client", 1).unwrap())
    }

    /// Settings of a server with a certificate of its own.
    pub fn peers(&self, mode: TlsMode) -> PeerTlsSettings {
        self.peers_with(mode, self.server())
    }

    pub fn peers_with(&self, mode: TlsMode, files: KeyFiles) -> PeerTlsSettings {
        PeerTlsSettings {
            crl: None,
            mode,
            certificate: files.certificate,
            key: files.key,
            ca: self.ca(),
            name: server_name("dc1"),
        }
    }

    /// Writes a list that revokes one certificate.
    pub fn revoke(&self, files: &KeyFiles) -> PathBuf {
        let key = KeyPair::from_pem(&self.authority.own().unwrap().key).unwrap();
        let mut params = rcgen::CertificateParams::default();
        let name = format!(
            "Spine development CA {}",
            hex::encode(&params.key_identifier(&key)[..4])
        );
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        // The serial number follows two sequence heads, the version, and its own tag and length.
        let der = &PemFile::new("", &files.certificate).certificates().unwrap()[0];
        let revoked = rcgen::RevokedCertParams {
            serial_number: der[15..][..der[14].into()].to_vec().into(),
            revocation_time: params.not_before,
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: params.not_before,
            next_update: params.not_after,
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let path = self.directory().join("revoked.crl");
        fs::write(
            &path,
            list.signed_by(&rcgen::Issuer::new(params, key)).unwrap().der(),
        )
        .unwrap();
        path
    }

    fn save(&self, name: &str, issued: &IssuedCertificate) -> KeyFiles {
        let directory = tempfile::tempdir_in(self.directory()).unwrap().keep();
        let files = KeyFiles {
            certificate: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}.key")),
        };
        fs::write(&files.certificate, &issued.certificate).unwrap();
        fs::write(&files.key, &issued.key).unwrap();
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).unwrap();
        files
    }
}
