"""Tests of the service mesh's endpoints."""

from consul import Consul, ConsulException

from report import raises


def ca_roots(c: Consul) -> None:
    for roots in (c.connect.ca.roots(), c.agent.connect.ca.roots()):
        active = roots["ActiveRootID"]
        (root,) = [root for root in roots["Roots"] if root["ID"] == active]
        assert root["Active"] is True
        assert root["RootCert"].startswith("-----BEGIN CERTIFICATE-----")
        assert roots["TrustDomain"].endswith(".consul")


def ca_leaf(c: Consul) -> None:
    leaf = c.agent.connect.ca.leaf("shop")
    assert leaf["ServiceURI"].endswith("/svc/shop") and leaf["CertPEM"].startswith("-----BEGIN CERTIFICATE-----")
    # The client sends PUT instead of POST. Consul refuses that with the same words.
    text = "405 method PUT not allowed"
    raises(ConsulException, text, lambda: c.agent.connect.authorize("db", leaf["ServiceURI"], leaf["SerialNumber"]))


def ca_configuration(c: Consul) -> None:
    assert c.connect.ca.update_configuration("consul", {"LeafCertTTL": "2h"})
    assert c.connect.ca.configuration()["Config"]["LeafCertTTL"].startswith("2h")


def sidecar(c: Consul) -> None:
    c.agent.service.register("meshed", port=80, connect={"sidecar_service": {}})
    _, (row,) = c.catalog.connect("meshed")
    assert (row["ServiceID"], row["ServiceProxy"]["LocalServicePort"]) == ("meshed-sidecar-proxy", 80)
    _, (entry,) = c.health.connect("meshed")
    assert entry["Service"]["Kind"] == "connect-proxy"
    assert c.health.ingress("meshed")[1] == []
    assert c.agent.service.deregister("meshed")


def intentions(c: Consul) -> None:
    rules = c.connect.intentions
    assert rules.upsert("shop", "db", action="deny", description="closed")
    assert rules.check("shop", "db") is False
    exact = rules.read("shop", "db")
    assert (exact["Action"], exact["Description"]) == ("deny", "closed")
    assert rules.list() == [exact]
    assert rules.match("source", "shop") == {"shop": [exact]}
    assert rules.delete("shop", "db")
    assert rules.check("shop", "db") is True
