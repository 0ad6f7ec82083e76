"""Instances of services: encodes registrations for the registry, and decodes its responses.

The JSON field names of registrations and of health responses occur only in this module.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from .version import will_do

#: Path that an instance's check requests by default, behind the instance's URL.
CHECK_PATH = "/health"
#: Default seconds between two runs of that check.
CHECK_INTERVAL = 5
#: Seconds that a run may take. Below the interval, so that a hanging service is noticed almost as fast as a dead one.
CHECK_TIMEOUT = 2
#: Failed runs in a row that make an instance critical. With the interval, this takes up to 15 s, or 21 s if it hangs.
FAILURES_BEFORE_CRITICAL = 3
#: Time after which an instance with a critical check is deregistered. Long enough to repair it or its machine.
REMOVED_AFTER = "72h"
#: The same if the process repeats its registration. Shorter, because the process registers again when it is back.
REPEATED_REMOVED_AFTER = "10m"

# Check of a process that reports instead of being checked. It outlasts one lost report, and is removed after 30 s.
_REPORT_CHECK = {"TTL": "20s", "Status": "passing", "DeregisterCriticalServiceAfter": "10s"}

_HOST_AND_PORT = re.compile(r"(\[.+\]|[^:]+)(:\d+)?")


@dataclass(frozen=True)
class Check:
    """State of one check of an instance or of its node."""

    passing: bool
    failures_before_critical: int

    @classmethod
    def decode(cls, row: Mapping[str, Any]) -> Check:
        """Decodes an element of `Checks` in the response of `/v1/health/service/NAME`."""
        definition = row.get("Definition") or {}
        # If the registry doesn't return the threshold, or the check has none, the first failure is critical.
        threshold = definition.get("FailuresBeforeCritical") or 1
        return cls(row.get("Status") == "passing", int(threshold))


@dataclass(frozen=True)
class Instance:
    """One running copy of a service."""

    node: str
    id: str
    url: str
    version: str | None
    tags: tuple[str, ...]
    weight: int
    checks: tuple[Check, ...]
    #: Address of its node if it listens on the loopback interface there, else empty.
    local_to: str = ""

    @classmethod
    def decode(cls, entry: Mapping[str, Any]) -> Instance:
        """Decodes an element of the response of `/v1/health/service/NAME`. Any client may have registered it."""
        node, service = entry["Node"], entry["Service"]
        meta = service.get("Meta") or {}
        weights = service.get("Weights") or {}
        return cls(
            node=node["Node"],
            id=service["ID"],
            url=_url_of(service.get("Address") or node["Address"], service.get("Port") or 0, meta),
            version=meta.get("version"),
            tags=tuple(service.get("Tags") or ()),
            weight=int(weights.get("Passing", 1)),
            checks=tuple(Check.decode(row) for row in entry.get("Checks") or ()),
            local_to=node.get("Address", "") if is_loopback(service.get("Address") or "") else "",
        )

    @property
    def passing(self) -> bool:
        """True if every check of the instance and of its node passes."""
        return all(check.passing for check in self.checks)

    def is_reachable_from(self, host_address: str) -> bool:
        """Returns false if the instance listens on the loopback interface of another machine.

        Machines are told apart by their addresses. One without an address or with a loopback address may be any.
        """
        machines = {self.local_to.lower(), host_address.lower()}
        return len(machines) == 1 or any(not machine or is_loopback(machine) for machine in machines)

    def is_version(self, version: str) -> bool:
        """Returns true if the instance has this version in its metadata, or as a tag if another client registered it.

        A leading `v` is ignored. `^1.2` matches every release that is compatible with 1.2.
        """
        return any(will_do(known, version) for known in (self.version, *self.tags) if known is not None)


@dataclass(frozen=True)
class Registration:
    """Properties of an instance that are sent to the registry."""

    name: str
    url: str
    id: str | None = None
    version: str | None = None
    weight: int | None = None
    check: bool = True
    removed_after: str = REMOVED_AFTER
    check_path: str = CHECK_PATH
    check_interval: float = CHECK_INTERVAL
    #: True if a process repeats it. Without `check`, that process then reports to a TTL check.
    is_repeated: bool = False

    def __post_init__(self) -> None:
        """Removes slashes at the end of the URL, so that they don't create another instance."""
        object.__setattr__(self, "url", self.url.rstrip("/"))

    def body(self) -> dict[str, Any]:
        """Returns the registration in the registry's JSON format. Raises `ValueError` if a value is invalid.

        Address and port are fields that every client knows. The complete URL, which may have a path, is in the
        metadata. The version is in the metadata for filters, and a tag for DNS.
        """
        if not self.name:
            raise ValueError("a service needs a name")
        host, port, path = _split_url(self.url)
        meta = {"url": self.url}
        body: dict[str, Any] = {
            "Name": self.name,
            "ID": self.id or f"{self.name}@{_url_host(host)}:{port}{path}",
            "Address": host,
            "Port": port,
            "Meta": meta,
        }
        if self.version is not None:
            meta["version"] = self.version
            body["Tags"] = [self.version]
        if self.weight is not None:
            body["Weights"] = {"Passing": _checked_weight(self.weight), "Warning": min(self.weight, 1)}
        if isinstance(self.check, str) and self.check.startswith("/"):
            raise ValueError(f"`check` is True or False; give the path as check_path={self.check!r}")
        if self.check:
            if not self.check_path.startswith("/"):
                raise ValueError(f"a check's path begins with a slash, not {self.check_path!r}")
            if not 1 <= self.check_interval <= 86_400:
                raise ValueError(f"a check's interval is from 1 to 86400 seconds, not {self.check_interval}")
            body["Check"] = {
                "HTTP": self.url + self.check_path,
                "Interval": f"{self.check_interval:g}s",
                "Timeout": f"{min(CHECK_TIMEOUT, self.check_interval):g}s",
                "FailuresBeforeCritical": FAILURES_BEFORE_CRITICAL,
                # The instance passes from its registration on, until its check fails.
                "Status": "passing",
                "DeregisterCriticalServiceAfter": self.removed_after,
            }
        elif self.is_repeated:
            # The ID that the registry gives the other check, so that each replaces the other.
            body["Checks"] = [{"CheckID": f"service:{body['ID']}", **_REPORT_CHECK}]
        return body


def failed_threshold(instances: Sequence[Instance]) -> int:
    """Returns the failure threshold of the first check that doesn't pass, for instances of which none passes."""
    return next(
        (check.failures_before_critical for instance in instances for check in instance.checks if not check.passing),
        1,
    )


def is_loopback(host: str) -> bool:
    """Returns true if connections to a host stay on the caller's machine."""
    try:
        address = ip_address(host.strip("[]"))
    except ValueError:
        return host.lower() == "localhost"
    return address.is_loopback or address.is_unspecified


def _checked_weight(weight: int) -> int:
    if not 0 <= weight <= 65535:
        raise ValueError(f"a weight is a number from 0 to 65535, not {weight}")
    return weight


def _split_url(url: str) -> tuple[str, int, str]:
    parts = urlsplit(url)
    # A password with a slash ends the authority early, and leaves something that is no port.
    if "@" in parts.netloc or ("@" in url and not _HOST_AND_PORT.fullmatch(parts.netloc)):
        raise ValueError("a service URL can't have a user or a password: everybody who finds the service reads it")
    if parts.scheme not in ("http", "https") or not parts.hostname or url != url.strip():
        raise ValueError(f"a service URL looks like http://HOST:PORT, not {url!r}")
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return parts.hostname, port, parts.path


def _url_of(address: str, port: int, meta: Mapping[str, str]) -> str:
    """Returns the URL in the metadata if it leads to the instance. Other programs keep links there, as to a wiki."""
    with suppress(ValueError):
        if _split_url(meta.get("url") or "")[:2] == (address.lower().strip("[]"), port):
            return meta["url"]
    # Spring Cloud marks an instance with TLS in this way.
    scheme = "https" if meta.get("secure") == "true" else "http"
    return f"{scheme}://{_url_host(address)}:{port}" if port else f"{scheme}://{_url_host(address)}"


def _url_host(host: str) -> str:
    return f"[{host}]" if ":" in host and not host.startswith("[") else host
