"""Tests with a cluster of `spine init`: its context, its certificate, and the wrong ones of its ports."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from hms_spine import Unavailable

from .conftest import FREE_PORTS, Connect, Server, running


@pytest.fixture
def secure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """Server whose context `SPINE_CONTEXT` names."""
    ports = [*FREE_PORTS, "--https-addr=127.0.0.1:0", "--peer-addr=127.0.0.1:0"]
    arguments = ["init", "--data-dir=data", "--advertise=127.0.0.1", "--certificate-names=spine.test", *ports]
    with running(tmp_path, *arguments, XDG_CONFIG_HOME=str(tmp_path / "config")) as server:
        monkeypatch.setenv("SPINE_CONTEXT", "local")
        yield server


def https_address(server: Server) -> str:
    return str(re.findall(r"https://(\S+)/v1/", server.summary)[0])


def test_the_context_of_the_command_line_is_enough(connect: Connect, secure: Server) -> None:
    connect().put("color", "blue")
    assert list(connect(f"https://{https_address(secure)}").list_keys()) == ["color"]


def test_the_certificate_is_verified_for_the_server_name(
    connect: Connect, secure: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"https://{https_address(secure)}"
    monkeypatch.setenv("SPINE_TLS_SERVER_NAME", "other.test")
    with pytest.raises(Unavailable, match="other.test.*check ca_file and server_name"):
        connect(url).get("color")
    assert connect(url, server_name="spine.test").get("color") is None


def test_a_wrong_scheme_or_port_is_named(connect: Connect, secure: Server) -> None:
    for url, reason in [
        (f"http://{https_address(secure)}", "this port speaks TLS"),
        (secure.url.replace("http:", "https:"), "this port doesn't speak TLS"),
        (f"https://{secure.grpc}", "port 8500 for http:// and 8501 for https://"),
        (f"http://{secure.grpc}", "port 8500 for http:// and 8501 for https://"),
    ]:
        with pytest.raises(Unavailable, match=reason) as caught:
            connect(url).lookup("photo")
        assert str(caught.value).isprintable()


def test_a_plain_grpc_port_is_named(connect: Connect, server: Server) -> None:
    with pytest.raises(Unavailable, match="port 8500 for http:// and 8501 for https://"):
        connect(f"http://{server.grpc}").lookup("photo")
