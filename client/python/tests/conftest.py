"""Fixtures: an in-memory registry, and a `Spine` connected to it, once for threads and once for asyncio."""

import gc
import os
import random
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import hms_spine

from . import bridge
from .echo import Echo
from .registry import Registry
from .wait import until

#: Client for threads, or the one for asyncio with blocking calls. Both have the same methods.
AnySpine = hms_spine.Spine | bridge.Spine


@pytest.fixture
def registry() -> Iterator[Registry]:
    server = Registry()
    yield server
    server.close()


@pytest.fixture
def second() -> Iterator[Registry]:
    server = Registry()
    yield server
    server.close()


@pytest.fixture
def echo() -> Iterator[Echo]:
    with Echo() as server:
        yield server


@pytest.fixture
def other() -> Iterator[Echo]:
    with Echo() as server:
        yield server


@pytest.fixture(params=["threads", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., AnySpine]]:
    """Function that creates a `Spine` of the tested kind."""
    if request.param == "threads":
        yield hms_spine.Spine
        return
    loop = bridge.Loop()
    yield lambda *arguments, **options: bridge.Spine(loop, *arguments, **options)
    loop.close()


@pytest.fixture
def spine(connect: Callable[..., AnySpine], registry: Registry) -> AnySpine:
    return connect(registry.url)


@pytest.fixture(autouse=True)
def own_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Hides the variables and the contexts of the user who runs the tests."""
    for name in [name for name in os.environ if name.startswith(("SPINE_", "REG_")) and name != "SPINE_BIN"]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    # For the files of groups.
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)


@pytest.fixture(autouse=True)
def threads_end_with_their_test() -> Iterator[None]:
    """Waits for the client's threads. One that goes on would write into the log that the next test reads."""
    earlier = set(threading.enumerate())
    yield

    def have_ended() -> bool:
        if not any(thread.name.startswith("hms_spine") for thread in set(threading.enumerate()) - earlier):
            return True
        # The thread of a dropped resolver ends once that is collected.
        gc.collect()
        return False

    until(have_ended)


@pytest.fixture(autouse=True)
def same_draws_each_run() -> None:
    random.seed(8500)
