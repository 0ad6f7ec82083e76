"""Tests of splits between versions."""

import os
import subprocess
from collections import Counter

from ..conftest import AnySpine
from ..wait import until
from .conftest import MANAGEMENT, Connect, Server

OLD, OTHER_OLD, NEW = (f"http://127.0.0.1:{port}" for port in (8001, 8002, 8003))


def split(server: Server, *arguments: str) -> None:
    command = [os.environ["SPINE_BIN"], "split", "photo", *arguments, "--addr", server.grpc]
    subprocess.run(command, env={"SPINE_TOKEN": MANAGEMENT}, check=True, capture_output=True)


def register(spine: AnySpine) -> None:
    for url, version in (OLD, "v1"), (OTHER_OLD, "1"), (NEW, "v2"):
        spine.register("photo", url, version=version, check=False)


def test_lookups_follow_a_split(connect: Connect, governed: Server) -> None:
    spine = connect(governed.url, token=MANAGEMENT)
    register(spine)
    assert {spine.lookup("photo") for _ in range(60)} == {OLD, OTHER_OLD, NEW}
    split(governed, "v2=100")
    assert {spine.lookup("photo") for _ in range(20)} == {NEW}
    assert spine.lookup("photo", version="v1") in (OLD, OTHER_OLD)
    spine.deregister("photo", NEW)
    assert {spine.lookup("photo") for _ in range(40)} == {OLD, OTHER_OLD}


def test_a_resolver_gives_each_version_its_share(connect: Connect, governed: Server) -> None:
    spine = connect(governed.url, token=MANAGEMENT)
    register(spine)
    split(governed, "v1=100")
    with spine.resolver("photo") as resolver:
        assert {resolver.lookup() for _ in range(60)} == {OLD, OTHER_OLD}
        split(governed, "v1=20", "v2=80")
        until(lambda: resolver.lookup() == NEW)
        # The limits are six standard deviations away.
        assert 724 < Counter(resolver.lookup() for _ in range(1000))[NEW] < 876
        split(governed, "v2=100")
        until(lambda: {resolver.lookup() for _ in range(200)} == {NEW})
