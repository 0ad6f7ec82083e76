"""Tests that programs for earlier releases keep working: no name is lost, and no call is refused."""

from __future__ import annotations

import functools
import http.client
import pkgutil
from pathlib import Path

import pytest

from hms_spine import operations, servers, watch
from hms_spine.credential import Credential
from hms_spine.message import Answer
from hms_spine.tls import TlsFiles

from . import released


def accepts(now: str, then: str) -> bool:
    """True if every call of the earlier form is one of the present form."""
    (kind, _, new), (old_kind, _, old) = (form.rstrip(")").partition("(") for form in (now, then))
    parameters, before = new.split(", "), old.split(", ")
    bare = [parameter.rstrip("=") for parameter in parameters]
    positional = [parameter.rstrip("=") for parameter in before if parameter and not parameter.startswith("*")]
    return (
        kind == old_kind
        and bare[: len(positional)] == positional
        and all(parameter in parameters or parameter + "=" in parameters for parameter in before if parameter)
        and all(parameter in before or parameter.endswith("=") for parameter in parameters if parameter)
    )


@functools.cache
def present(name: str) -> str:
    """Describes a name. The members of a class are listed under the module that defines it now."""
    owner, _, member = name.rpartition(".")
    try:
        found = pkgutil.resolve_name(owner)
    except (ImportError, AttributeError):
        return "missing"
    return NAMES.get(f"{found.__module__}.{found.__name__}.{member}" if isinstance(found, type) else name, "missing")


NAMES = released.names()


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_names_and_signatures_stay(release: str) -> None:
    rows = [line.split(" ", 1) for line in (Path(released.__file__).parent / f"{release}.txt").read_text().splitlines()]
    assert len(rows) > 300
    assert [f"{name}: {then} is now {present(name)}" for name, then in rows if not accepts(present(name), then)] == []


@pytest.mark.parametrize(
    "now", ["def(a, *c=)", "def(b=, a, *c=)", "def(a, b, *c=)", "def(a, b=, *c=, *d)", "async(a, b=, *c=)", "value"]
)
def test_a_changed_signature_is_noticed(now: str) -> None:
    assert accepts("def(a=, b=, d=, *c=)", "def(a, b=, *c=)")
    assert not accepts(now, "def(a, b=, *c=)")


def test_the_names_of_0_4_0_work(monkeypatch: pytest.MonkeyPatch) -> None:
    assert watch.Watch("photo").answered(Answer(200, b"[]", 7)) == watch.instances_in(Answer(200, b"[]")) == []
    assert operations.health("photo", 7, 20.0).target == "/v1/health/service/photo?index=7&wait=20s"

    for name in ("SPINE_TOKEN", "REG_CA_FILE", "REG_CLIENT_KEY"):
        monkeypatch.setenv(name, "variable")
    assert Credential.given(None, None) == Credential("variable")
    assert Credential.given(None, "argument") == Credential(file="argument")
    assert TlsFiles.given(None, None, None) == TlsFiles("variable", None, "variable")
    assert TlsFiles.given("ca", "certificate", None) == TlsFiles("ca", "certificate")

    headers = http.client.HTTPMessage()
    headers["X-Consul-Index"] = "7"
    assert servers.index_of(headers) == 7
    attempts = servers.Servers("http://a", 1.0).round()
    (server,) = attempts
    assert [attempts.settled_by(server, Answer(status, b"")) for status in (500, 200)] == [False, True]
