"""Tests of instances with several processes, of signals, and of forks."""

import json
import os
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from hms_spine import NotFound, Spine
from hms_spine.httpx import AsyncTransport

from ..conftest import AnySpine
from ..program import SOURCE, program
from ..wait import gives, until
from .conftest import Server

URL = "http://127.0.0.1:8001"
ID = "photo@127.0.0.1:8001"

#: Programs that serve until their next line of input, for threads and for asyncio.
WORKERS = {
    "threads": """
        with Spine().serving("photo", "{url}", check=False, **{options}):
            print("serving")
            input()
    """,
    "asyncio": """
        async def main():
            async with aio.Spine().serving("photo", "{url}", check=False, **{options}):
                print("serving")
                await asyncio.to_thread(input)
        asyncio.run(main())
    """,
}
FAST = "\n        import hms_spine.serving as s; s.FIRST_INTERVAL = s.REPEAT_INTERVAL = 0.05"


def worker(kind: str, url: str = URL, **options: object) -> str:
    return FAST + WORKERS[kind].format(url=url, options=options)


def read(server: Server, path: str) -> Any:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(server.url + path) as response:
        return json.load(response)


def listed(server: Server) -> list[tuple[str | None, int, bool]]:
    with Spine(server.url).resolver("photo") as photo:
        return [(each.version, each.weight, each.passing) for each in photo.instances()]


def await_repeats(server: Server) -> None:
    """Waits until a repeat that began after this call has ended. Its last step brings a missing key back."""
    spine = Spine(server.url)
    for _ in range(3):
        spine.delete("services/photo")
        until(lambda: spine.get("services/photo"))


@pytest.mark.parametrize("kind", WORKERS)
def test_only_the_last_process_deregisters_and_none_ends_a_maintenance(server: Server, kind: str) -> None:
    with program(worker(kind), server.url) as first, program(worker(kind), server.url) as killed:
        assert [first.line(), killed.line()] == ["serving"] * 2
        maintenance = urllib.request.Request(
            f"{server.url}/v1/agent/service/maintenance/{ID}?enable=true", method="PUT"
        )
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(maintenance).close()
        with program(worker(kind), server.url) as last:
            assert last.line() == "serving"
            killed.process.kill()
            killed.rest()
            first.tell()
            first.rest()
            assert listed(server) == [(None, 1, False)]
            last.tell()
            last.rest()
    assert listed(server) == []
    assert list(Path(os.environ["TMPDIR"]).glob("hms_spine-*/*")) == []


def test_new_arguments_replace_those_of_older_processes_and_equal_ones_keep_a_weight(server: Server) -> None:
    with ExitStack() as stack:

        def start(**options: object) -> None:
            assert stack.enter_context(program(worker("threads", **options), server.url)).line() == "serving"
            await_repeats(server)

        start(version="v1", weight=80)
        Spine(server.url).register("photo", URL, version="v1", weight=0, check=False)
        start(version="v1", weight=80)
        assert listed(server) == [("v1", 0, True)]
        start(version="v2", weight=20)
        assert listed(server) == [("v2", 20, True)]
        # Its HTTP check replaces the one that the processes report to.
        Spine(server.url).register("photo", URL, version="v3", weight=0)
        await_repeats(server)
        assert listed(server) == [("v3", 0, True)]
        assert [check["Type"] for check in read(server, "/v1/health/checks/photo")] == ["ttl"]


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL])
def test_the_url_of_a_successor_ends_with_it(server: Server, end: signal.Signals) -> None:
    with program(worker("threads", id="photo-1"), server.url) as old:
        assert old.line() == "serving"
        with program(worker("threads", f"{URL}/new", id="photo-1"), server.url) as new:
            assert new.line() == "serving"
            await_repeats(server)
            assert Spine(server.url).lookup("photo") == f"{URL}/new"
            new.process.send_signal(end)
            until(lambda: Spine(server.url).lookup("photo") == URL)


def test_sigterm_ends_a_child_at_once(server: Server) -> None:
    text = f"""
        with Spine().serving("photo", "{URL}"):
            for _ in range(10):
                child = os.fork()
                if child == 0:
                    sum(range(10**9))
                    os._exit(0)
                os.kill(child, signal.SIGTERM)
                print(os.waitstatus_to_exitcode(os.wait()[1]))
    """
    with program(text, server.url) as forking:
        assert forking.rest() == [str(-signal.SIGTERM)] * 10


def test_a_cancelled_block_deregisters_before_its_program_ends(server: Server) -> None:
    text = f"""
        import anyio
        async def main():
            with anyio.CancelScope() as scope:
                async with aio.Spine().serving("photo", "{URL}"):
                    print("serving")
                    scope.cancel()
                    await asyncio.sleep(600)
        asyncio.run(main())
    """
    with program(text, server.url) as cancelled:
        assert cancelled.rest() == ["serving"]
    assert listed(server) == []


def test_processes_that_stop_together_leave_no_url(server: Server) -> None:
    with ExitStack() as stack:
        workers = [stack.enter_context(program(worker("threads", f"{URL}/{n}"), server.url)) for n in range(3)]
        assert [each.line() for each in workers] == ["serving"] * 3
        for each in workers:
            each.tell()
        for each in workers:
            each.rest()
    with pytest.raises(NotFound):
        Spine(server.url).lookup("photo")


def test_the_key_of_a_removed_instance_is_not_used_but_that_of_another_program_is(
    spine: AnySpine, server: Server
) -> None:
    spine.register("photo", URL, check=False)
    (row,) = read(server, "/v1/catalog/service/photo")
    server.put("/v1/catalog/deregister", {"Node": row["Node"], "ServiceID": ID})
    entry = spine.get("services/photo")
    assert (entry and entry.text, gives(lambda: spine.lookup("photo"))) == (URL, "NotFound")
    spine.put("services/photo", URL)
    assert spine.lookup("photo") == URL


def test_without_a_check_the_instance_has_one_that_removes_it(spine: AnySpine, server: Server) -> None:
    with spine.serving("photo", URL, check=False):
        (check,) = read(server, "/v1/health/checks/photo")
        assert (check["Type"], check["Status"]) == ("ttl", "passing")
    with spine.serving("photo", URL, check=False), spine.serving("photo", URL):
        assert [check["Type"] for check in read(server, "/v1/health/checks/photo")] == ["http"]


def test_a_shared_directory_is_refused_with_a_warning(
    spine: AnySpine, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    directory = tmp_path / f"hms_spine-{os.geteuid()}"
    directory.mkdir()
    directory.chmod(0o777)
    with spine.serving("photo", URL, check=False):
        assert spine.lookup("photo") == URL
    assert (gives(lambda: spine.lookup("photo")), list(directory.iterdir())) == ("NotFound", [])
    assert caplog.text.count("isn't a private directory") == 1


@pytest.mark.parametrize("kind", WORKERS)
def test_sigterm_deregisters_and_then_ends_the_process(server: Server, kind: str) -> None:
    with program(worker(kind), server.url) as serving:
        assert serving.line() == "serving"
        serving.process.terminate()
        assert serving.process.wait() == -signal.SIGTERM
    assert listed(server) == []


@pytest.mark.parametrize(
    "install",
    [
        "signal.signal(signal.SIGTERM, stop)",
        "asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop)",
    ],
)
def test_an_earlier_handler_runs_once_and_after_the_deregistrations(server: Server, install: str) -> None:
    text = f"""
        def stop(*_):
            print([len(Spine().resolver(name).instances()) for name in ("photo", "mail")])
        async def main():
            {install}
            before = signal.getsignal(signal.SIGTERM)
            async with aio.Spine().serving("photo", "{URL}"), aio.Spine().serving("mail", "{URL}"):
                print("serving")
                await asyncio.to_thread(input)
            print(signal.getsignal(signal.SIGTERM) is before)
        asyncio.run(main())
    """
    with program(text, server.url) as serving:
        assert serving.line() == "serving"
        serving.process.terminate()
        assert serving.line() == "[0, 0]"
        serving.tell()
        assert serving.rest() == ["True"]


def test_a_resolver_from_before_a_fork_follows_in_both_processes(server: Server) -> None:
    text = """
        spine = Spine()
        photo, idle = spine.resolver("photo"), spine.resolver("photo")
        print(threading.active_count())
        photo.instances()
        def await_instance(resolver):
            while not resolver.instances():
                time.sleep(0.01)
            print(resolver.lookup(), spine.lookup("photo"))
        if os.fork() == 0:
            print("forked")
            await_instance(idle)
            await_instance(photo)
            photo.close()
            sys.exit()
        os.wait()
        await_instance(photo)
        print(photo.trouble)
    """
    with program(text, server.url) as forking:
        assert [forking.line(), forking.line()] == ["1", "forked"]
        Spine(server.url).register("photo", URL, check=False)
        assert forking.rest() == [*[f"{URL} {URL}"] * 3, "None"]


def test_a_child_does_not_hold_the_lock_of_its_parent(server: Server) -> None:
    text = """
        with Spine().lock("job") as lock:
            if os.fork() == 0:
                print(lock.is_held, lock.wait_lost())
                sys.exit()
            os.wait()
            print(lock.is_held)
    """
    with program(text, server.url) as forking:
        assert forking.rest() == ["False True", "True"]


def test_a_lock_is_released_although_each_await_is_cancelled(server: Server) -> None:
    text = """
        import anyio
        async def main():
            spine = aio.Spine()
            with anyio.CancelScope() as scope:
                async with spine.lock("job", ttl=600):
                    scope.cancel()
                    await asyncio.sleep(600)
            async with spine.lock("job"):
                print("held")
        asyncio.run(main())
    """
    with program(text, server.url) as cancelled:
        assert cancelled.rest() == ["held"]


@pytest.mark.parametrize("client", ["Spine()", "aio.Spine()"])
def test_requests_share_a_connection_and_a_child_has_its_own(server: Server, client: str) -> None:
    text = f"""
        spine = {client}
        def sockets_after_requests():
            for _ in range(5):
                result = spine.list_keys()
                asyncio.run(result) if asyncio.iscoroutine(result) else None
            return len([name for name in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{{name}}")]) - 3
        print(sockets_after_requests())
        if os.fork() == 0:
            print(sockets_after_requests())
            sys.exit()
        os.wait()
        print(sockets_after_requests())
    """
    # A list of this size arrives in chunks.
    for number in range(4):
        Spine(server.url).put(f"large/{number}", bytes(400_000))
    with program(text, server.url) as asking:
        assert asking.rest() == ["1", "2", "1"]


def test_a_program_that_simply_ends_deregisters(server: Server) -> None:
    code = f'from hms_spine import Spine; serving = Spine().serving("photo", "{URL}", check=False); serving.start()'
    ended = subprocess.run(
        [sys.executable, "-B", "-c", code],
        env={"PYTHONPATH": SOURCE, "SPINE_URL": server.url},
        capture_output=True,
        check=True,
    )
    assert (ended.stderr, listed(server)) == (b"", [])


def test_the_key_goes_with_the_last_of_several_deregistrations_at_once(server: Server) -> None:
    urls = [f"http://127.0.0.1:{port}" for port in range(8001, 8005)]
    for url in urls:
        Spine(server.url).register("photo", url, check=False)
    with ThreadPoolExecutor(len(urls)) as pool:
        list(pool.map(lambda url: Spine(server.url).deregister("photo", url), urls))
    assert Spine(server.url).get("services/photo") is None


def test_likely_mistakes_are_named(server: Server) -> None:
    spine = Spine(server.url)
    with pytest.raises(ValueError, match="looks like"):
        spine.register("photo", URL + "\n")
    with pytest.raises(ValueError, match="check_path='/ready'"):
        spine.register("photo", URL, check="/ready")
    with pytest.raises(TypeError, match="use `Transport`"):
        AsyncTransport(spine, ["photo"])
