"""Tests of locks."""

import asyncio
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hms_spine import LockBusy, LockLost, Spine, aio

from ..conftest import AnySpine
from ..wait import until
from .conftest import Server


def test_holders_follow_each_other_with_growing_numbers(spine: AnySpine) -> None:
    fences: list[int] = []

    def work(_: int) -> None:
        with spine.lock("job") as lock:
            count = spine.get("count")
            fences.append(lock.fence)
            spine.put("count", str(int(count.value) + 1 if count else 1))

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(8)))
    assert fences == sorted(set(fences))
    assert {key: entry.text for key, entry in spine.list_keys().items()} == {"count": "8"}


@pytest.mark.parametrize("timeout", [0, 0.3])
def test_a_client_that_gives_up_leaves_the_queue(spine: AnySpine, timeout: float) -> None:
    with spine.lock("job/other"), spine.lock("job", timeout=timeout) as lock:
        with pytest.raises(LockBusy), spine.lock("job", timeout=timeout):
            pytest.fail("two clients hold the lock")
        assert len(spine.list_keys("job/")) == 2
    assert not lock.is_held and lock.wait_lost()


def test_a_block_that_fails_releases_the_lock(spine: AnySpine) -> None:
    with pytest.raises(KeyError), spine.lock("job"):
        raise KeyError
    assert spine.list_keys() == {}


def test_the_holder_learns_that_its_key_was_deleted(spine: AnySpine) -> None:
    with pytest.raises(LockLost, match="its key was deleted"), spine.lock("job", ttl=600) as lock:
        (key,) = spine.list_keys("job/")
        spine.delete(key)
        assert lock.wait_lost(15) and not lock.is_held


def test_the_holder_learns_that_its_key_was_taken_and_frees_the_queue(spine: AnySpine, server: Server) -> None:
    with pytest.raises(LockLost, match="its key was taken"), spine.lock("job", ttl=600) as lock:
        (key,) = spine.list_keys("job/")
        assert server.put(f"/v1/kv/{key}?release={key.removeprefix('job/')}")
        assert lock.wait_lost(15)
    assert spine.list_keys() == {}


def test_a_stuck_event_loop_loses_its_lock_before_the_successor_begins(server: Server) -> None:
    async def scenario() -> None:
        async with aio.Spine(server.url).lock("job", ttl=10) as stuck:
            # Blocks the loop. The timeout is too short for a session that lasts twice its TTL.
            with Spine(server.url).lock("job", timeout=18):
                assert not stuck.is_held

    with pytest.raises(LockLost, match="no renewal has succeeded"):
        asyncio.run(scenario())


def test_a_lock_outlives_its_ttl_until_the_server_hangs(spine: AnySpine, server: Server) -> None:
    with pytest.raises(LockLost, match="no renewal has succeeded"), spine.lock("job", ttl=10) as lock:
        assert not lock.wait_lost(11)
        server.process.send_signal(signal.SIGSTOP)
        assert 0 < lock.remaining() <= 9
        assert lock.wait_lost(9.5) and lock.remaining() == 0


def test_python_and_the_command_line_exclude_each_other(spine: AnySpine, server: Server, tmp_path: Path) -> None:
    started = tmp_path / "started"
    command = [os.environ["SPINE_BIN"], "lock", "--addr", server.grpc, "job", "--", "tee", str(started)]
    with spine.lock("job") as first:
        other = subprocess.Popen(command, stdin=subprocess.PIPE)
        until(lambda: len(spine.list_keys("job/")) == 2)
        assert not first.wait_lost(1) and not started.exists()
    with other:
        until(started.exists)
        with pytest.raises(LockBusy), spine.lock("job", timeout=0):
            pytest.fail("two clients hold the lock")
    with spine.lock("job", timeout=30) as lock:
        assert lock.is_held


def test_python_and_the_command_line_count_together(spine: AnySpine, server: Server) -> None:
    command = [os.environ["SPINE_BIN"], "lock", "--addr", server.grpc, "job", "--", "printenv", "SPINE_FENCE"]
    fences = []
    for _ in range(3):
        with spine.lock("job") as lock:
            fences.append(lock.fence)
        fences.append(int(subprocess.check_output(command)))
    assert fences == sorted(set(fences))


def test_a_free_key_of_consul_lock_holds_nothing(spine: AnySpine) -> None:
    spine.put("job/.lock", "")
    with spine.lock("job", timeout=0) as lock:
        assert lock.is_held


def test_a_cancelled_task_leaves_the_queue(server: Server) -> None:
    spine = aio.Spine(server.url)

    async def wait() -> None:
        async with spine.lock("job"):
            pytest.fail("two clients hold the lock")

    async def scenario() -> None:
        async with spine.lock("job"):
            waiting = asyncio.create_task(wait())
            async for places in spine.watch_prefix("job/"):
                if len(places) == 2:
                    break
            waiting.cancel()
            await asyncio.wait([waiting])
            assert len(await spine.list_keys("job/")) == 1

    asyncio.run(scenario())
