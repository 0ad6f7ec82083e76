"""Tests of the credential: where the token comes from, and what happens if it is refused."""

from collections.abc import Callable
from pathlib import Path

import pytest

from hms_spine import Forbidden, SpineError
from hms_spine.credential import Credential

from .conftest import AnySpine
from .registry import Registry

URL = "http://localhost:8001"

Connect = Callable[..., AnySpine]


def test_a_wrong_token_is_refused_and_writes_nothing(connect: Connect, registry: Registry) -> None:
    registry.token = "right"
    for options in ({}, {"token": "wrong"}):
        with pytest.raises(Forbidden, match="ACL not found"):
            connect(registry.url, **options).register("identity", URL)
    assert registry.requests == []
    connect(registry.url, token="right").register("identity", URL)
    assert registry.keys["services/identity"][0] == URL.encode()


def test_a_replaced_token_file_needs_no_new_client(connect: Connect, registry: Registry, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("old\n")
    registry.token = "old"
    spine = connect(registry.url, token_file=str(file))
    spine.register("identity", URL)
    registry.token = "new"
    with pytest.raises(Forbidden):
        spine.lookup("identity")
    file.write_text("new\n")
    assert spine.lookup("identity") == URL
    file.unlink()
    with pytest.raises(SpineError, match="token file"):
        spine.lookup("identity")


def test_the_text_form_hides_the_token() -> None:
    assert "s3cret" not in repr(Credential("s3cret"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_byte_order_mark_and_a_line_end_are_ignored(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "token").write_bytes("s3cret\r\n".encode(encoding))
    assert Credential(file=str(tmp_path / "token")).headers() == {"X-Consul-Token": "s3cret"}


@pytest.mark.parametrize(
    "content", [b"s3cret\nmore", "s3cret\u2026".encode(), b"s3cret\xff", b"s3cret" * 200_000], ids=len
)
def test_a_file_with_something_else_is_named_and_not_shown(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "odd").write_bytes(content)
    with pytest.raises(SpineError, match="/odd") as caught:
        Credential(file=str(tmp_path / "odd")).headers()
    assert "s3cret" not in str(caught.value)
