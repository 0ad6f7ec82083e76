"""Tests of keys and their watches."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from hms_spine import Conflict, Entry, Spine, SpineError, Unavailable

from ..conftest import AnySpine
from .conftest import FREE_PORTS, Server, running


def present(entry: Entry | None) -> Entry:
    assert entry is not None
    return entry


@pytest.mark.parametrize("key", ["app/color", "app/a b?c#d%41&\u00e9+", "app//x/../y/"])
def test_a_key_is_written_listed_and_deleted(spine: AnySpine, key: str) -> None:
    assert (spine.get(key), spine.list_keys()) == (None, {})
    spine.put("other", "")
    spine.put(key, b"\x00\xff")
    assert (present(spine.get(key)).value, present(spine.get("other")).text) == (b"\x00\xff", "")
    assert spine.list_keys("app/") == {key: spine.get(key)}
    spine.delete(key)
    spine.delete(key)
    assert list(spine.list_keys()) == ["other"]


def test_a_value_that_is_too_large_is_refused_while_it_is_sent(server: Server) -> None:
    with pytest.raises(SpineError, match="413 .* too large"):
        Spine(server.url).put("large", bytes(32 * 1024 * 1024))


def test_a_stale_index_changes_nothing(spine: AnySpine) -> None:
    spine.put("color", "red", expected=0)
    red = present(spine.get("color"))
    spine.put("color", "blue", expected=red.index)
    for stale in (0, red.index):
        with pytest.raises(Conflict):
            spine.put("color", "green", expected=stale)
        with pytest.raises(Conflict):
            spine.delete("color", expected=stale)
    blue = present(spine.get("color"))
    assert blue.text == "blue"
    spine.delete("color", expected=blue.index)
    assert spine.get("color") is None


def test_compare_and_set_loses_no_update(spine: AnySpine) -> None:
    def add(_: int) -> None:
        while True:
            count = present(spine.get("count"))
            with suppress(Conflict):
                return spine.put("count", str(int(count.value) + 1), expected=count.index)

    spine.put("count", "0")
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(add, range(12)))
    assert present(spine.get("count")).text == "12"


def test_watches_yield_each_state(spine: AnySpine) -> None:
    one, all_keys = spine.watch("app/a"), spine.watch_prefix("app/")
    assert (next(one), next(all_keys)) == (None, {})
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(lambda: next(one))
        spine.put("app/b", "2")
        assert list(next(all_keys)) == ["app/b"]
        spine.put("app/a", "1")
        assert present(waiting.result()).text == "1"
    assert list(next(all_keys)) == ["app/a", "app/b"]
    spine.delete("app/a")
    assert (next(one), list(next(all_keys))) == (None, ["app/b"])


def test_a_watch_survives_a_restart_but_needs_a_first_response(spine: AnySpine, server: Server, tmp_path: Path) -> None:
    watch = spine.watch("color")
    assert next(watch) is None
    server.process.kill()
    server.process.wait()
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(lambda: next(watch))
        with pytest.raises(Unavailable):
            next(spine.watch("color"))
        address = "--http-addr=" + server.url.removeprefix("http://")
        with running(tmp_path, "dev", "--data-dir=data", address, *FREE_PORTS[1:]):
            spine.put("color", "blue")
            assert present(waiting.result()).text == "blue"


def test_a_watch_of_a_secret_yields_each_value_at_once(tmp_path: Path) -> None:
    # A development server has a sealing key only without a directory of its own.
    with running(tmp_path, "dev", *FREE_PORTS) as server, ThreadPoolExecutor(1) as thread:
        spine = Spine(server.url)
        spine.put_secret("app/other", "unwatched")
        values = spine.watch_secret("app/db")
        assert next(values) is None
        for value in (b"first", b"second"):
            waiting = thread.submit(next, values)
            spine.put_secret("app/db", value)
            # Without blocking queries, the watch would ask again only after 5 s.
            assert waiting.result(timeout=4) == value
        spine.delete_secret("app/db")
        assert next(values) is None
