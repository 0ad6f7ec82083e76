"""Runs the cases for circuit breakers that the Rust client runs too. Their file explains the lines."""

from pathlib import Path

import pytest

from hms_spine import BreakerPolicy, CircuitOpen
from hms_spine.instance import Check, Instance
from hms_spine.service import Service, _Call, _Verdict

CASES = (Path(__file__).parents[2] / "tests/breaker.txt").read_text().split("\ncase ")[1:]
VERDICTS = {"succeeds": _Verdict.SUCCESS, "fails": _Verdict.FAILURE, "dropped": _Verdict.NONE}


def instance(listed: str) -> Instance:
    name, _, state = listed.partition("=")
    return Instance("n1", name, name, None, (), int(state != "0"), (Check(state != "critical", 3),))


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.partition("\n")[0])
def test_a_case_of_both_clients(case: str) -> None:
    head, *lines = case.strip().splitlines()
    policy = BreakerPolicy(failures=int(head.split()[0]), rest=float(head.split()[1]))
    service = Service("photo", policy, lambda: float(second))
    hanging: list[_Call] = []

    def call(result: str, at: str | None = None) -> str | None:
        """Returns the instance of a call. With `at`, the others succeed."""
        try:
            begun = service._begin(None)
        except CircuitOpen:
            return None
        if result == "hangs":
            hanging.append(begun)
        else:
            service._end(begun, VERDICTS[result if at in (None, begun.url) else "succeeds"])
        return begun.url

    for line in lines:
        second, *words = line.split()
        match words:
            case ["listed", *listed]:
                service.learn([instance(each) for each in listed])
            case ["opens", name]:
                for _ in range(policy.failures):
                    assert any(call("fails", at=name) == name for _ in range(100)), line
            case ["call", name, result]:
                assert call(result) == name, line
            case ["late", result]:
                service._end(hanging.pop(0), VERDICTS[result])
            case ["serving", *names]:
                assert {call("succeeds") for _ in range(100)} == (set(names) or {None}), line
            case _:
                pytest.fail(f"{line} is no step")


@pytest.mark.parametrize("wrong", [{"failures": 0}, {"rest": -1.0}])
def test_a_policy_makes_sense(wrong: dict[str, float]) -> None:
    """A policy rejects values out of range."""
    with pytest.raises(ValueError, match="a breaker"):
        BreakerPolicy(**wrong)  # type: ignore[arg-type]
