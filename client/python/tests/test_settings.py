"""Tests of the sources of a client's settings, and of their precedence."""

from pathlib import Path
from typing import Any

import pytest

from hms_spine.credential import Credential
from hms_spine.settings import Settings
from hms_spine.tls import TlsFiles

PROD = """\ufeff# A comment
SPINE_ADDR=https://n1:8502,n2:8502
SPINE_URL=https://n1:9501,https://n2:9501\r
SPINE_TOKEN_FILE=token
SPINE_CA_FILE=/etc/ca.pem
SPINE_OF_A_LATER_RELEASE=1
"""


def given(reg: str | None = None, **arguments: Any) -> Settings:
    names = ("context_name", "token", "token_file", "ca_file", "client_cert", "client_key", "server_name")
    return Settings.given(reg, **{name: arguments.get(name) for name in names})


@pytest.fixture
def prod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Directory of the context that `SPINE_CONTEXT` names. It is the current one, too."""
    monkeypatch.setenv("SPINE_CONTEXT", "prod")
    directory = tmp_path / "config/spine/contexts/prod"
    directory.mkdir(parents=True)
    (directory / "context.env").write_bytes(PROD.encode())
    (tmp_path / "config/spine/current-context").write_text("prod\n")
    return directory


def test_without_any_setting_the_registry_is_on_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SPINE_URL", " ")
    assert given() == Settings(["http://localhost:8500"], TlsFiles(), Credential())


def test_a_named_context_gives_everything(prod: Path) -> None:
    urls = ["https://n1:9501", "https://n2:9501"]
    assert given() == Settings(urls, TlsFiles("/etc/ca.pem"), Credential(file=str(prod / "token")))


def test_arguments_precede_variables_and_those_the_context(prod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SPINE_CA_FILE", "SPINE_TOKEN", "SPINE_TLS_SERVER_NAME"):
        monkeypatch.setenv(name, "variable")
    assert (given().tls, given().credential) == (TlsFiles("variable", server_name="variable"), Credential("variable"))
    monkeypatch.setenv("REG_CA_FILE", "own")
    assert given().tls.ca == "own"
    assert given(ca_file="argument").tls.ca == "argument"
    assert given(token_file="argument").credential == Credential(file="argument")
    monkeypatch.setenv("SPINE_URL", "https://a:1, https://b:1")
    assert given().urls == ["https://a:1", "https://b:1"]
    monkeypatch.setenv("REG_URL", "https://c:1")
    assert given().urls == ["https://c:1"]


def test_the_current_context_is_not_used(prod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SPINE_CONTEXT")
    assert given() == Settings(["http://localhost:8500"], TlsFiles(), Credential())
    assert given("https://n2:8501").credential == Credential()
    assert given("https://n2:8501", context_name="prod").credential == Credential(file=str(prod / "token"))


def test_a_grpc_address_of_the_context_stands_for_its_urls(prod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SPINE_ADDR", "n2")
    assert given().urls == ["https://n1:9501", "https://n2:9501"]


@pytest.mark.parametrize(
    ("addresses", "urls", "takes_token"),
    [
        ("n1,other:8502", ["http://n1:8500", "http://other:8500"], False),
        ("localhost,10.0.0.1", ["http://localhost:8500", "http://10.0.0.1:8500"], False),
        ("127.0.0.2,[::1]:8502", ["http://127.0.0.2:8500", "http://[::1]:8500"], True),
        ("http://n1,n2", ["http://n1:8500", "http://n2:8500"], True),
        ("b,https://[::1]:8502", ["https://b:8501", "https://[::1]:8501"], True),
    ],
)
def test_grpc_addresses_name_the_hosts_and_a_token_leaves_in_plain_text_only_after_http(
    monkeypatch: pytest.MonkeyPatch, addresses: str, urls: list[str], takes_token: bool
) -> None:
    monkeypatch.setenv("SPINE_ADDR", addresses)
    assert given().urls == urls
    if takes_token:
        assert given(token="secret").urls == urls
    else:
        with pytest.raises(ValueError, match="in plain text.*http://"):
            given(token="secret")


def test_a_context_that_was_named_must_be_readable(prod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SPINE_CONTEXT", "prdo")
    with pytest.raises(ValueError, match="the context 'prdo' can't be read"):
        given()
    (prod / "context.env").write_text("\nnonsense\n")
    with pytest.raises(ValueError, match="line 2 of .*context.env isn't KEY=VALUE"):
        given(context_name=str(prod / "context.env"))


@pytest.mark.parametrize("name", ["none", "./absent/context.env"])
def test_none_and_a_missing_file_stand_for_no_context(prod: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setenv("SPINE_CONTEXT", name)
    assert given() == Settings(["http://localhost:8500"], TlsFiles(), Credential())


@pytest.mark.parametrize("name", ["SPINE_TOKEN", "SPINE_TOKEN_FILE", "token", "token_file"])
@pytest.mark.parametrize("empty", ["", " "])
def test_the_context_does_not_replace_an_empty_credential(
    prod: Path, monkeypatch: pytest.MonkeyPatch, name: str, empty: str
) -> None:
    arguments: dict[str, Any] = {name: empty}
    if name.isupper():
        monkeypatch.setenv(name, arguments.pop(name))
    with pytest.raises(ValueError, match=f"{name} is empty"):
        given(**arguments)
    assert given(**arguments, context_name="none").credential == Credential()
    assert given(**{**arguments, "token": "own"}).credential == Credential("own")


def test_an_empty_token_file_sends_no_credential(prod: Path, tmp_path: Path) -> None:
    (prod / "token").write_text("management")
    (tmp_path / "empty").touch()
    assert given(token_file=str(tmp_path / "empty")).credential.headers() == {}
