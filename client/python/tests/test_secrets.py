"""Tests of the methods for secrets."""

import traceback

import pytest

from hms_spine import Forbidden, NotFound, SpineError

from .conftest import AnySpine
from .registry import Registry


def test_a_secret_has_versions(spine: AnySpine, registry: Registry) -> None:
    name = "app/db password"
    assert spine.put_secret(name, "first") == 1
    assert spine.put_secret(name, b"\x00second\n", expected=1) == 2
    assert registry.secrets[name] == [b"first", b"\x00second\n"]
    assert spine.secret(name) == b"\x00second\n"
    assert spine.secret(name, version=1) == b"first"
    assert spine.rotate_secret(name) == 3
    assert spine.secret(name) == b"random"


def test_a_write_does_not_replace_an_unknown_version(spine: AnySpine, registry: Registry) -> None:
    spine.put_secret("db", "first")
    with pytest.raises(SpineError, match="newest version is 1"):
        spine.put_secret("db", "second", expected=0)
    assert registry.secrets["db"] == [b"first"]


def test_what_does_not_exist_is_not_found(spine: AnySpine) -> None:
    spine.put_secret("db", "first")
    with pytest.raises(NotFound):
        spine.secret("db", version=2)
    with pytest.raises(NotFound):
        spine.secret("other")
    with pytest.raises(NotFound):
        spine.rotate_secret("other")
    with pytest.raises(ValueError, match="name"):
        spine.secret("")


def test_lists_all_pages(spine: AnySpine) -> None:
    for name in ("app/a", "app/b", "db"):
        spine.put_secret(name, "x")
    spine.put_secret("app/b", "y")
    assert spine.secrets() == {"app/a": 1, "app/b": 2, "db": 1}
    assert spine.secrets("app/") == {"app/a": 1, "app/b": 2}
    assert spine.secrets("none") == {}
    assert spine.delete_secret("db")
    assert not spine.delete_secret("db")


def test_errors_do_not_contain_the_value(spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "_secret", lambda *_: (200, b"hunter2, but not as JSON"))
    with pytest.raises(SpineError) as refused:
        spine.secret("db")
    assert "hunter2" not in "".join(traceback.format_exception(refused.type, refused.value, refused.tb))
    registry.token = "needed"
    with pytest.raises(Forbidden):
        spine.secret("db")
