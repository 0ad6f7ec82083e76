"""Splits that give each version of a service a share of its lookups, as `spine split` makes them. Pure."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from urllib.parse import quote

from .exceptions import SpineError
from .instance import Instance
from .message import Answer, Request

#: Percent of the calls by version. Empty if the instances keep their weights.
Shares = Mapping[str, float]

#: Seconds for which a resolver lets a new version wait for the first read of the split.
FIRST_READ_MAX = 2.0

# Comparison of the metadata `version` or the tags with a version.
_VERSION = r"""["`]*([A-Za-z0-9._+-]+)["`]*"""
_COMPARISON = re.compile(
    rf"(?:Service\.Meta\.version\s*==|Service\.Tags\s*contains )\s*{_VERSION}|{_VERSION}\s* in\s*Service\.Tags"
)
# Weight of an instance for each percent of the calls.
_WEIGHT_PER_PERCENT = 1_000_000


def request(name: str) -> Request:
    """Creates the request for the split of a service."""
    return Request("GET", f"/v1/config/service-splitter/{quote(name, safe='')}")


def subsets_request(name: str) -> Request:
    """Creates the request for the subsets of a service. It follows a response to `request` that `has_split`."""
    return Request("GET", f"/v1/config/service-resolver/{quote(name, safe='')}")


def has_split(answer: Answer) -> bool:
    """Returns true unless the response to `request` says that the split is missing or forbidden."""
    return answer.status == 200


def could_matter(instances: Sequence[Instance]) -> bool:
    """Returns true if the instances differ in their version or their tags. Otherwise no split is read."""
    return len({(instance.version, instance.tags) for instance in instances}) > 1


def shares_in(name: str, split: Answer, subsets: Answer) -> Shares:
    """Decodes the responses to both requests. There are no shares unless each subset is a version of the service."""
    try:
        resolver = subsets.done().json()
        shares: dict[str, float] = {}
        for share in split.done().json()["Splits"]:
            subset = resolver["Subsets"][share.get("ServiceSubset") or resolver["DefaultSubset"]]
            version = version_of(subset["Filter"])
            if version is None or (share.get("Service") or name).lower() != name.lower():
                return {}
            shares[version] = shares.get(version, 0.0) + float(share.get("Weight") or 0)
        return shares
    except (SpineError, AttributeError, KeyError, TypeError, ValueError):
        return {}


def version_of(filter: str) -> str | None:
    """Returns the version that the filter of a subset selects; `None` if it selects by anything else."""
    versions = []
    for test in filter.split(" or "):
        if not (found := _COMPARISON.fullmatch(test.strip().strip("()").strip())):
            return None
        versions.append(found[1] or found[2])
    return versions[0] if len({version.removeprefix("v") for version in versions}) == 1 else None


def apply(shares: Shares, healthy: Sequence[Instance], registered: Sequence[Instance] = ()) -> Sequence[Instance]:
    """Gives healthy instances the weights by which each version gets its share, and leaves out those without a share.

    If none has a share, all stay as they are. But if no `registered` instance has one either, the split has ended
    with its versions, and leaves only those that it doesn't name.
    """
    percents = [0.0] * len(healthy)
    for version, percent in shares.items():
        weights = [instance.weight if instance.is_version(version) else 0 for instance in healthy]
        total = sum(weights) or 1
        percents = [before + percent * weight / total for before, weight in zip(percents, weights)]
    sharing = [
        replace(instance, weight=max(1, round(percent * _WEIGHT_PER_PERCENT)))
        for instance, percent in zip(healthy, percents)
        if percent > 0
    ]
    if sharing:
        return sharing
    with_share = [version for version, percent in shares.items() if percent > 0]
    if any(instance.is_version(version) for instance in (*healthy, *registered) for version in with_share):
        return healthy
    return [instance for instance in healthy if not any(map(instance.is_version, shares))] or healthy
