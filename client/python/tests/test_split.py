"""The shares of a split, by the cases that the servers and the Rust client are held to as well."""

import json
from pathlib import Path

import pytest

from hms_spine import split
from hms_spine.instance import Instance

CASES = json.loads((Path(__file__).parents[3] / "tests/vectors/splits.json").read_text())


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
    entry = {
        "Meta": {"spine-lookups": "true", "spine-ends-with-versions": json.dumps(case["ends_with_versions"])},
        "Splits": [{"ServiceSubset": version, "Weight": percent} for version, percent in case["shares"].items()],
    }
    healthy = _instances(case["healthy"])
    called = split.apply(split.shares_in("api", _Answer(entry)), healthy, healthy + _instances(case["failing"]))
    total = sum(instance.weight for instance in called)
    assert {instance.version: round(100 * instance.weight / total) for instance in called} == case["client"]
