"""Tests the unmodified client `py-consul` with a server.

The arguments are the server's address and a suite: `open`, `acl`, `cluster` with four servers as PID@ADDRESS, or `host`
with a management token. After the report, a line `unused NAME` names each call of the client that wasn't made.
"""

import sys
from collections.abc import Callable
from functools import partial

from consul import Check, Consul, ConsulException

import acl
import both
import calls
import mesh
import operate
from report import Report, raises, wakes_only_for


def main(address: str, suite: str, *arguments: str) -> int:
    calls.record()
    report = Report()
    if suite == "cluster":
        operate.run_on_cluster(report, [client(server.split("@")[1]) for server in arguments])
    elif suite == "host":
        report.check("host/tokens", partial(acl.host_tokens, partial(client, address), *arguments))
    else:
        {"open": run, "acl": acl.run}[suite](report, partial(client, address))
    for name in calls.unused():
        print("unused", name)
    return 1 if report.failed else 0


def client(address: str, token: str | None = None) -> Consul:
    host, port = address.split(":")
    return Consul(host, int(port), token=token)


def run(report: Report, connect: Callable[[], Consul]) -> None:
    both.run(report, connect)
    c = connect()
    for name, check in {
        "agent/meta-and-weights": meta_and_weights,
        "agent/service-definition": service_definition,
        "agent/extra-checks": extra_checks,
        "filter/catalog": filter_catalog,
        "filter/health": filter_health,
        "filter/agent": filter_agent,
        "filter/errors": filter_errors,
        "connect/ca-roots": mesh.ca_roots,
        "connect/ca-leaf": mesh.ca_leaf,
        "connect/ca-configuration": mesh.ca_configuration,
        "connect/sidecar": mesh.sidecar,
        "connect/intentions": mesh.intentions,
        "config": config,
        "discovery-chain": discovery_chain,
        "session": session,
        "txn": txn,
        "agent/control": operate.agent_control,
        "agent/metrics": operate.agent_metrics,
        "operator/autopilot": operate.autopilot,
        "coordinate": operate.coordinate,
        "unsupported": operate.unsupported,
        "snapshot": operate.snapshot,
    }.items():
        report.check(name, partial(check, c))
    report.check("filter/blocking", partial(filter_blocking, c, connect()))


def meta_and_weights(c: Consul) -> None:
    c.agent.service.register(
        "weighed",
        address="10.0.0.1",
        port=80,
        meta={"version": "v1"},
        weights={"Passing": 80, "Warning": 0},
        tagged_addresses={"lan": {"address": "10.0.0.1", "port": 81}},
        enable_tag_override=True,
    )
    _, (entry,) = c.health.service("weighed")
    service = entry["Service"]
    assert service["Meta"] == {"version": "v1"}
    assert service["Weights"] == {"Passing": 80, "Warning": 0}
    assert service["TaggedAddresses"]["lan"] == {"Address": "10.0.0.1", "Port": 81}
    assert service["EnableTagOverride"] is True
    c.agent.service.register("unweighed")
    _, (row,) = c.catalog.service("unweighed")
    assert row["ServiceWeights"] == {"Passing": 1, "Warning": 1}
    assert row["ServiceMeta"] == {}


def service_definition(c: Consul) -> None:
    c.agent.service.register("defined", service_id="defined-1", port=9)
    definition = c.agent.service_definition("defined-1")
    assert (definition["ID"], definition["Service"], definition["Port"]) == ("defined-1", "defined", 9)
    assert definition["ContentHash"]


def extra_checks(c: Consul) -> None:
    ttl = Check.ttl("1h")
    c.agent.service.register("many", check=ttl, extra_checks=[ttl, ttl])
    ids = {check["CheckID"] for check in c.health.checks("many")[1]}
    assert ids == {"service:many:1", "service:many:2", "service:many:3"} or ids == {
        "service:many",
        "service:many:2",
        "service:many:3",
    }, ids
    c.agent.service.register("many", check=ttl, replace_existing_checks=True)
    assert len(c.health.checks("many")[1]) == 1


def filter_catalog(c: Consul) -> None:
    c.agent.service.register("filtered", service_id="f1", port=1, tags=["blue"], meta={"version": "v1"})
    c.agent.service.register("filtered", service_id="f2", port=2, tags=["green"], meta={"version": "v2"})

    def found(expression: str) -> list[str]:
        return sorted(row["ServiceID"] for row in c.catalog.service("filtered", filter_expr=expression)[1])

    assert found('ServiceMeta.version == "v1"') == ["f1"]
    assert found('"green" in ServiceTags') == ["f2"]
    assert found("ServicePort == 1 or ServicePort == 2") == ["f1", "f2"]
    assert found('not (ServiceID matches "^f1$")') == ["f2"]
    assert found("ServiceMeta.absent is empty and ServiceTags is not empty") == ["f1", "f2"]
    assert found("`f` in ServiceID and ServiceID != f2") == ["f1"]
    name = c.agent.self()["Config"]["NodeName"]
    assert [node["Node"] for node in c.catalog.nodes(filter_expr=f'Node == "{name}"')[1]] == [name]
    assert c.catalog.nodes(filter_expr='Node == "nobody"')[1] == []
    assert list(c.catalog.services(filter_expr='ServiceName == "filtered"')[1]) == ["filtered"]
    assert sorted(c.catalog.node(name, filter_expr='Service == "filtered"')[1]["Services"]) == ["f1", "f2"]


def filter_health(c: Consul) -> None:
    c.agent.service.register("ill", service_id="ill-1", check=Check.ttl("1h"))
    c.agent.service.register("ill", service_id="ill-2", check=Check.ttl("1h"))
    c.agent.check.ttl_pass("service:ill-2")
    _, (entry,) = c.health.service("ill", filter_expr='Checks.Status == "critical"')
    assert entry["Service"]["ID"] == "ill-1"
    _, (entry,) = c.health.service("ill", filter_expr="Service.ID == `ill-2` and Node.Datacenter == dc1")
    assert entry["Service"]["ID"] == "ill-2"
    _, (check,) = c.health.checks("ill", filter_expr="Status == passing")
    assert check["ServiceID"] == "ill-2"
    _, (check,) = c.health.state("any", filter_expr='ServiceID == "ill-1"')
    assert check["Status"] == "critical"
    node = c.agent.self()["Config"]["NodeName"]
    assert [row["CheckID"] for row in c.health.node(node, filter_expr="ServiceID is empty")[1]] == ["serfHealth"]


def filter_agent(c: Consul) -> None:
    c.agent.service.register("local", tags=["x"], check=Check.ttl("1h"))
    assert list(c.agent.services(filter_expr='Service == "local"')) == ["local"]
    assert list(c.agent.checks(filter_expr='ServiceName == "local"')) == ["service:local"]


def filter_errors(c: Consul) -> None:
    text = "400 Failed to create boolean expression evaluator: "
    raises(ConsulException, text, lambda: c.catalog.nodes(filter_expr="Node =="))
    raises(ConsulException, text, lambda: c.catalog.nodes(filter_expr='Nothing == "x"'))
    raises(ConsulException, text, lambda: c.health.service("x", filter_expr='Service.ID matches "("'))
    raises(ConsulException, text, lambda: c.agent.services(filter_expr="ID = x"))


def config(c: Consul) -> None:
    assert c.config.set("service-defaults", "shop", {"protocol": "http", "Meta": {"Team_Name": "a"}})
    entry = c.config.get("service-defaults", "shop")
    assert (entry["Kind"], entry["Name"], entry["Protocol"]) == ("service-defaults", "shop", "http")
    assert entry["Meta"] == {"Team_Name": "a"}
    assert "shop" in [entry["Name"] for entry in c.config.list("service-defaults")]
    assert not c.config.set("service-defaults", "shop", {"Protocol": "grpc"}, cas=0)
    assert c.config.set("service-defaults", "shop", {"Protocol": "grpc"}, cas=entry["ModifyIndex"])
    assert not c.config.delete("service-defaults", "shop", cas=entry["ModifyIndex"])
    assert c.config.delete("service-defaults", "shop")
    assert c.config.get("service-defaults", "shop") is None
    text = "invalid config entry kind: x"
    raises(ConsulException, text, lambda: c.config.set("x", "shop"))


def discovery_chain(c: Consul) -> None:
    chain = c.discovery_chain.get("plain")["Chain"]
    assert (chain["Protocol"], chain["Default"]) == ("tcp", True)
    c.config.set("service-resolver", "plain", {"connect_timeout": "33s"})
    chain = c.discovery_chain.get("plain", compile_dc="dc2", override_protocol="grpc")["Chain"]
    assert chain["Protocol"] == "grpc"
    assert chain["Targets"]["plain.default.default.dc2"]["ConnectTimeout"] == "33s"


def session(c: Consul) -> None:
    holder, other = c.session.create("holder", ttl=600, lock_delay=0, behavior="delete"), c.session.create("other")
    assert c.kv.put("held", "a", acquire=holder)
    assert not c.kv.put("held", "b", acquire=other)
    _, info = c.session.info(holder)
    assert (info["Name"], info["Behavior"], info["LockDelay"], info["TTL"]) == ("holder", "delete", 0, "600s"), info
    assert c.session.renew(holder)["ID"] == holder
    for _, rows in (c.session.list(), c.session.node(info["Node"])):
        assert {row["ID"] for row in rows} == {holder, other}
    assert c.session.destroy(holder)
    assert c.kv.get("held")[1] is None
    raises(ConsulException, "not found", lambda: c.session.renew(holder))


def txn(c: Consul) -> None:
    def operation(verb: str, **fields: str) -> dict[str, object]:
        return {"KV": {"Verb": verb, "Key": "in-txn", **fields}}

    assert c.txn.put([operation("set", Value="eA=="), operation("get")])["Results"][1]["KV"]["Value"] == "eA=="
    raises(ConsulException, "409", lambda: c.txn.put([operation("delete"), operation("get")]))
    assert c.kv.get("in-txn")[1]["Value"] == b"x"


def filter_blocking(c: Consul, other: Consul) -> None:
    c.agent.service.register("sieve", service_id="sieve-1", tags=["x"])
    rows = wakes_only_for(
        partial(other.catalog.service, "sieve", filter_expr='"x" in ServiceTags'),
        elsewhere=lambda: c.agent.service.register("sieves"),
        here=lambda: c.agent.service.register("sieve", service_id="sieve-2", tags=["x"]),
    )
    assert len(rows) == 2


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
