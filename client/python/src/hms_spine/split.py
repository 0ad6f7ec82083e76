"""Splits that give each version of a service a share of its lookups, as `spine rollout` makes them. Pure."""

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
# The same for a split that doesn't outlive its versions.
_ENDS_WITH_VERSIONS = "spine-ends-with-versions"
# Weight of an instance for each percent of the calls.
_WEIGHT_PER_PERCENT = 1_000_000


class _EndingShares(dict[str, float]):
    """Shares that end with their versions: then the versions that they don't name get the calls."""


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
        meta = entry.get("Meta") or {}
        if meta.get(_LOOKUPS) != "true":
            return {}
        own = (split for split in entry["Splits"] if (split.get("Service") or name).lower() == name.lower())
        named = (split for split in own if split.get("ServiceSubset"))
        shares = {split["ServiceSubset"]: float(split.get("Weight") or 0) for split in named}
        return _EndingShares(shares) if meta.get(_ENDS_WITH_VERSIONS) == "true" else shares
    except (SpineError, AttributeError, KeyError, TypeError, ValueError):
        return {}


def apply(shares: Shares, healthy: Sequence[Instance], registered: Sequence[Instance] = ()) -> Sequence[Instance]:
    """Gives healthy instances the weights by which each version gets its share, and leaves out those without a share.

    If none has a share, all stay as they are. But if no `registered` instance has one either, shares that end with
    their versions leave only the versions that they don't name.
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
    if sharing or not isinstance(shares, _EndingShares):
        return sharing or healthy
    with_share = [version for version, percent in shares.items() if percent > 0]
    if any(instance.is_version(version) for instance in (*healthy, *registered) for version in with_share):
        return healthy
    return [instance for instance in healthy if not any(map(instance.is_version, shares))] or healthy
