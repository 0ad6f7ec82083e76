"""Splits that give each version of a service a share of its lookups, as `spine rollout` makes them. Pure."""

from __future__ import annotations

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

# Key in the metadata of a split. With the value `true`, the names of its subsets are versions for lookups.
_LOOKUPS = "spine-lookups"
# Weight of an instance for each percent of the calls.
_WEIGHT_PER_PERCENT = 1_000_000


def request(name: str) -> Request:
    """Creates the request for the split of a service."""
    return Request("GET", f"/v1/config/service-splitter/{quote(name, safe='')}")


def could_matter(instances: Sequence[Instance]) -> bool:
    """Returns true if the instances differ in their version or their tags. Otherwise no split is read."""
    return len({(instance.version, instance.tags) for instance in instances}) > 1


def shares_in(name: str, answer: Answer) -> Shares:
    """Decodes the response to `request`. There are no shares if the split is missing, forbidden or unreadable."""
    try:
        entry = answer.done().json()
        if (entry.get("Meta") or {}).get(_LOOKUPS) != "true":
            return {}
        own = (split for split in entry["Splits"] if (split.get("Service") or name).lower() == name.lower())
        return {split["ServiceSubset"]: float(split.get("Weight") or 0) for split in own if split.get("ServiceSubset")}
    except (SpineError, AttributeError, KeyError, TypeError, ValueError):
        return {}


def apply(shares: Shares, healthy: Sequence[Instance]) -> Sequence[Instance]:
    """Gives healthy instances the weights by which each version gets its share, and leaves out those without a share.

    If none has a share, all stay as they are.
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
    return sharing or healthy
