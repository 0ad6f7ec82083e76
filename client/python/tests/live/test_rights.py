"""Tests of tokens that lack a right."""

import pytest

from hms_spine import Forbidden, Hidden, NotFound

from .conftest import MANAGEMENT, Connect, Server

OLD, NEW = "http://127.0.0.1:8001", "http://127.0.0.1:8003"
SERVICE = 'service "photo" { policy = "write" }\n'
KEY = 'key "services/photo" { policy = "write" }\n'
NODES = 'node_prefix "" { policy = "read" }\n'


@pytest.mark.parametrize("rules", [SERVICE + NODES, SERVICE + NODES + KEY.replace("write", "read")], ids=len)
def test_the_right_to_the_service_is_enough(connect: Connect, governed: Server, rules: str) -> None:
    admin, spine = connect(governed.url, token=MANAGEMENT), connect(governed.url, token=governed.token(rules))
    spine.register("photo", NEW, check=False)
    assert (admin.lookup("photo"), admin.list_keys()) == (NEW, {})
    spine.deregister("photo", NEW)
    with pytest.raises(NotFound):
        admin.lookup("photo")


def test_a_refused_registration_changes_nothing(connect: Connect, governed: Server) -> None:
    admin, spine = connect(governed.url, token=MANAGEMENT), connect(governed.url, token=governed.token(KEY))
    with pytest.raises(Forbidden):
        spine.register("photo", NEW, check=False)
    with pytest.raises(NotFound):
        admin.lookup("photo")

    admin.register("photo", OLD, version="v1", check=False)
    for url in (OLD, NEW):
        with pytest.raises(Forbidden):
            spine.register("photo", url, version="v2", check=False)
    with admin.resolver("photo") as photo:
        assert [(instance.url, instance.version) for instance in photo.instances()] == [(OLD, "v1")]
    assert [entry.text for entry in admin.list_keys().values()] == [OLD]


def test_instances_that_the_token_may_not_see_are_not_called_missing(connect: Connect, governed: Server) -> None:
    spine = connect(governed.url, token=governed.token(SERVICE + KEY))
    spine.register("photo", OLD, version="v1", check=False)
    with pytest.raises(Hidden, match="needs to read the service and the nodes"):
        spine.lookup("photo", version="v1")
    with spine.resolver("photo") as photo, pytest.raises(Hidden):
        photo.lookup()
    with pytest.raises(Hidden):
        connect(governed.url, token=governed.token(SERVICE)).lookup("photo")
    with pytest.raises(Hidden):
        spine.deregister("photo")
    with pytest.raises(Hidden):
        spine.lookup("photo")
    with pytest.raises(Forbidden):
        connect(governed.url).lookup("photo")

    allowed = connect(governed.url, token=governed.token(SERVICE + KEY + NODES))
    assert allowed.lookup("photo", version="v1") == OLD
    allowed.deregister("photo")
    with pytest.raises(NotFound, match="no instance of 'photo' is registered"):
        allowed.lookup("photo")


def test_without_a_token_hidden_things_are_not_called_missing(connect: Connect, governed: Server) -> None:
    connect(governed.url, token=MANAGEMENT).register("photo", OLD, version="v1", check=False)
    with pytest.raises(NotFound, match="or it is hidden from clients without a token"):
        connect(governed.url).lookup("photo", version="v1")


def test_keys_that_the_token_may_not_see_are_not_called_missing(connect: Connect, governed: Server) -> None:
    connect(governed.url, token=MANAGEMENT).put("app/color", "blue")
    spine = connect(governed.url, token=governed.token(KEY))
    with pytest.raises(Hidden, match="'app/'"):
        spine.list_keys("app/")
    with pytest.raises(Forbidden):
        spine.get("app/color")


def test_a_lock_needs_only_its_keys(connect: Connect, governed: Server) -> None:
    keys, session = 'key_prefix "job/" { policy = "write" }\n', 'session_prefix "" { policy = "write" }\n'
    with pytest.raises(Forbidden), connect(governed.url, token=governed.token(session)).lock("job"):
        pytest.fail("the block runs without the right")
    connect(governed.url, token=MANAGEMENT).put("other", "hidden")
    with connect(governed.url, token=governed.token(keys)).lock("job", timeout=0, ttl=10) as lock:
        assert not lock.wait_lost(10)
