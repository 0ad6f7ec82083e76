"""Tests of matching versions. The cases are the same as in `proto/src/version.rs`."""

import pytest

from hms_spine.version import will_do


@pytest.mark.parametrize(
    ("wanted", "taken", "left"),
    [
        ("1.2.0", ["1.2.0", "v1.2.0"], ["1.2", "1.2.1", ""]),
        ("v1.2.0", ["1.2.0", "v1.2.0"], ["1.2"]),
        ("1", ["1", "v1"], ["1.0.0", "1.2"]),
        ("canary", ["canary"], ["1"]),
        (
            "^1.2",
            ["1.2", "1.2.0", "v1.9.3", "1.10", "1.2.0+build.7"],
            ["1.1.9", "2.0", "1.3.0-rc.1", "canary", "1.2.3.4", ""],
        ),
        ("^0.2.1", ["0.2.1", "0.2.9"], ["0.2.0", "0.3.0", "1.0"]),
        ("^0.0.3", ["0.0.3"], ["0.0.4"]),
        ("^0", ["0.1", "0.0.4"], ["1.0"]),
    ],
)
def test_a_version_is_the_same_text_or_within_a_range(wanted: str, taken: list[str], left: list[str]) -> None:
    assert [version for version in taken + left if will_do(version, wanted)] == taken
