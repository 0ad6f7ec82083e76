"""Certificates for `https` URLs."""

import os
import ssl
from dataclasses import dataclass


@dataclass(frozen=True)
class TlsFiles:
    """Files with certificates, in PEM form.

    A replaced file is read again before the next request, so it needs no restart.
    """

    #: CAs that sign the certificates of the servers. `None`: the CAs of this machine.
    ca: str | None = None
    #: Certificate that the client shows to the servers.
    certificate: str | None = None
    #: Private key of that certificate. `None`: it is in the same file. Only its owner may read the file.
    key: str | None = None
    #: Name that the servers' certificates must have. `None`: the host in the URL.
    server_name: str | None = None

    @classmethod
    def given(cls, ca: str | None, certificate: str | None, key: str | None) -> TlsFiles:
        """Returns the files of these arguments, or of `REG_CA_FILE`, `REG_CLIENT_CERT` and `REG_CLIENT_KEY`."""
        if certificate is None and key is None:
            certificate, key = os.getenv("REG_CLIENT_CERT") or None, os.getenv("REG_CLIENT_KEY") or None
        return cls(ca or os.getenv("REG_CA_FILE") or None, certificate, key)

    def context(self) -> ssl.SSLContext:
        """Reads the files. Raises `OSError` if one is missing or unusable."""
        context = ssl.create_default_context(cafile=self.ca)
        if self.certificate:
            # Without a password here, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(self.certificate, self.key, password="")
        return context

    def check(self) -> None:
        """Raises `ValueError` if a file is missing or unusable, or if other users can read the key."""
        if self.key and not self.certificate:
            raise ValueError(f"the key {self.key} needs its certificate (client_cert)")
        key = self.key or self.certificate
        if key and os.name == "posix" and os.path.exists(key) and os.stat(key).st_mode & 0o077:
            raise ValueError(f"the private key {key} may be read by others: chmod 600 it")
        try:
            self.context()
        except OSError as error:
            named = [file for file in (self.ca, self.certificate, self.key) if file]
            raise ValueError(f"can't use the certificates in {', '.join(named)}: {error}") from error
