"""The shares of a split, by the cases that the servers and the Rust client are held to as well."""

import json
from pathlib import Path

import pytest

from hms_spine import split
from hms_spine.instance import Instance

CASES = json.loads((Path(__file__).parents[3] / "tests/vectors/splits.json").read_text())
FILTERS = json.loads((Path(__file__).parents[3] / "tests/vectors/version_filters.json").read_text())


class _Answer:
    def __init__(self, entry):
        self._entry = entry

    def done(self):
        return self

    def json(self):
        return self._entry


def _instances(versions):
    return [Instance("n1", version, f"http://{version}", version, (), 1, ()) for version in versions]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["case"])
def test_a_client_calls_the_versions_of_the_shared_cases(case):
    entry = {"Splits": [{"ServiceSubset": version, "Weight": percent} for version, percent in case["shares"].items()]}
    filters = {version: f"{version} in Service.Tags" for version in case["shares"]} | case.get("filters", {})
    resolver = {"Subsets": {name: {"Filter": filter} for name, filter in filters.items()}}
    healthy = _instances(case["healthy"])
    shares = split.shares_in("api", _Answer(entry), _Answer(resolver))
    called = split.apply(shares, healthy, healthy + _instances(case["failing"]))
    total = sum(instance.weight for instance in called)
    assert {instance.version: round(100 * instance.weight / total) for instance in called} == case["client"]


@pytest.mark.parametrize(("filter", "version"), FILTERS.items())
def test_a_filter_selects_the_version_of_the_shared_cases(filter, version):
    assert split.version_of(filter) == version


def test_a_split_with_a_share_for_another_service_steers_no_lookup():
    entry = {
        "Splits": [{"ServiceSubset": "v1", "Weight": 10}, {"Service": "next", "ServiceSubset": "v1", "Weight": 90}]
    }
    resolver = {"Subsets": {"v1": {"Filter": "v1 in Service.Tags"}}}
    assert split.shares_in("api", _Answer(entry), _Answer(resolver)) == {}
