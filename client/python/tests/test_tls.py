"""Tests of `https` URLs. The certificates are made with the program `openssl`."""

import shutil
import ssl
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from hms_spine import Unavailable

from .conftest import AnySpine
from .registry import Registry

URL = "http://localhost:8001"

Connect = Callable[..., AnySpine]


def make_certificate(directory: Path, name: str) -> str:
    """Makes a certificate for 127.0.0.1 that is its own CA. Returns the path of its file; the key is beside it."""
    file = directory / f"{name}.pem"
    options = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "1"]
    names = ["-subj", f"/CN={name}", "-addext", "subjectAltName=IP:127.0.0.1"]
    files = ["-out", str(file), "-keyout", str(file.with_suffix(".key"))]
    subprocess.run(["openssl", "req", "-x509", *options, *names, *files], check=True, capture_output=True)
    return str(file)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    directory = tmp_path_factory.mktemp("tls")
    return {name: make_certificate(directory, name) for name in ("server", "client", "other")}


def key_of(certificate: str) -> str:
    return str(Path(certificate).with_suffix(".key"))


@pytest.fixture
def secure(certificates: dict[str, str]) -> Iterator[Registry]:
    """Registry that only accepts clients with a certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates["server"], key_of(certificates["server"]))
    context.load_verify_locations(certificates["client"])
    context.verify_mode = ssl.CERT_REQUIRED
    server = Registry(tls=context)
    yield server
    server.close()


def test_certificates_are_given_as_arguments(connect: Connect, secure: Registry, certificates: dict[str, str]) -> None:
    ca, client, other = certificates["server"], certificates["client"], certificates["other"]
    spine = connect(secure.url, ca_file=ca, client_cert=client, client_key=key_of(client))
    spine.register("identity", URL)
    assert spine.lookup("identity") == URL
    with pytest.raises(Unavailable):
        connect(secure.url, ca_file=ca).lookup("identity")
    with pytest.raises(Unavailable, match="certificate verify failed"):
        connect(secure.url, ca_file=other, client_cert=client, client_key=key_of(client)).lookup("identity")


def test_certificates_are_given_in_the_environment(
    connect: Connect, secure: Registry, certificates: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REG_CA_FILE", certificates["server"])
    monkeypatch.setenv("REG_CLIENT_CERT", certificates["client"])
    monkeypatch.setenv("REG_CLIENT_KEY", key_of(certificates["client"]))
    connect(secure.url).register("identity", URL)
    assert "services/identity" in secure.keys


def test_a_replaced_certificate_needs_no_new_client(
    connect: Connect, secure: Registry, certificates: dict[str, str], tmp_path: Path
) -> None:
    ca, client = shutil.copy(certificates["other"], tmp_path / "ca.pem"), certificates["client"]
    spine = connect(secure.url, ca_file=str(ca), client_cert=client, client_key=key_of(client))
    with pytest.raises(Unavailable, match="certificate verify failed"):
        spine.get("color")
    Path(shutil.copy(certificates["server"], tmp_path / "new.pem")).replace(ca)
    assert spine.get("color") is None


def test_unusable_files_are_named_at_once(connect: Connect, certificates: dict[str, str]) -> None:
    with pytest.raises(ValueError, match="/absent/ca.pem"):
        connect("https://localhost:8501", ca_file="/absent/ca.pem")
    client, other = certificates["client"], certificates["other"]
    with pytest.raises(ValueError, match="client.pem"):
        connect("https://localhost:8501", client_cert=client, client_key=key_of(other))
    exposed = Path(shutil.copy(key_of(client), key_of(client) + ".exposed"))
    exposed.chmod(0o640)
    with pytest.raises(ValueError, match="may be read by others"):
        connect("https://localhost:8501", client_cert=client, client_key=str(exposed))
    with pytest.raises(ValueError, match="needs its certificate"):
        connect("https://localhost:8501", client_key=key_of(client))
