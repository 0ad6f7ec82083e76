"""Tests of the endpoints for operators."""

import json
import threading
from functools import partial
from queue import Queue
from typing import Any

from consul import Consul, ConsulException

from report import SOON, Report, eventually, raises


def agent_control(c: Consul) -> None:
    (member,) = c.agent.members()
    assert c.agent.reload()
    assert c.agent.join(member["Addr"])
    assert c.agent.force_leave(member["Name"], prune=True)
    assert c.agent.members() == [member]


def agent_metrics(c: Consul) -> None:
    assert {"Name": "spine_ready", "Value": 1, "Labels": {}} in c.agent.metrics()["Gauges"]
    assert "spine_ready 1" in c.agent.metrics(format_prometheus=True).splitlines()


def autopilot(c: Consul) -> None:
    assert c.operator.autopilot_health()["Healthy"] is True
    assert c.operator.update_autopilot_configuration(max_trailing_logs=500, last_contact_threshold="2s")
    settings = c.operator.autopilot_configuration()
    assert (settings["MaxTrailingLogs"], settings["LastContactThreshold"]) == (500, "2s")
    assert not c.operator.update_autopilot_configuration(max_trailing_logs=1, cas=settings["ModifyIndex"] + 1)


def coordinate(c: Consul) -> None:
    assert [row["Datacenter"] for row in c.coordinate.datacenters()] == ["dc1"]
    assert c.coordinate.nodes()[1] == []
    assert c.coordinate.node("nobody")[1] is None


def unsupported(c: Consul) -> None:
    raises(ConsulException, "501 not supported", c.operator.usage)
    raises(ConsulException, "501 not supported", lambda: c.catalog.gateway_services("gateway"))
    raises(ConsulException, "Coordinate support disabled", lambda: c.coordinate.update("a", {}))
    # The client reports a 404 as `None` or `False`.
    assert c.operator.keyring_list() is None
    for change in (c.operator.keyring_install, c.operator.keyring_use, c.operator.keyring_remove):
        assert change("key") is False


def snapshot(c: Consul) -> None:
    c.kv.put("saved", "1")
    saved = c.snapshot.save()
    c.kv.put("saved", "2")
    assert c.snapshot.restore(saved)
    assert c.kv.get("saved")[1]["Value"] == b"1"


def run_on_cluster(report: Report, servers: list[Consul]) -> None:
    """Runs the tests that need the servers n1 to n4. Two of them are left in the end."""
    report.check("cluster/leave", partial(leave, servers[0], servers[3]))
    report.check("cluster/transfer-leader", partial(transfer_leader, servers[0]))
    report.check("cluster/remove-peer", partial(remove_peer, servers[0]))


def leave(c: Consul, leaving: Consul) -> None:
    """Follows the log of a server that leaves. The client returns the log only when the server ends it."""
    has_response = threading.Event()
    leaving.http.session.hooks["response"].append(lambda *_, **__: has_response.set())
    log: Queue[str] = Queue()
    threading.Thread(target=lambda: log.put(leaving.agent.monitor(logjson=True)), daemon=True).start()
    assert has_response.wait(SOON)
    assert leaving.agent.reload()
    assert leaving.agent.leave()
    eventually("n4 is no member", lambda: "n4" not in _members(c))
    assert any("read again" in str(json.loads(line)) for line in log.get(timeout=3 * SOON).splitlines())


def transfer_leader(c: Consul) -> None:
    follower = next(row for name, row in sorted(_members(c).items()) if not row["Leader"])
    assert c.operator.raft_transfer_leader(follower["ID"])
    eventually("the follower leads", lambda: c.status.leader() == follower["Address"])


def remove_peer(c: Consul) -> None:
    assert c.operator.raft_remove_peer(address=_members(c)["n3"]["Address"])
    eventually("n3 is no member", lambda: "n3" not in _members(c))


def _members(c: Consul) -> dict[str, Any]:
    return {row["Node"]: row for row in c.operator.raft_config()["Servers"]}
