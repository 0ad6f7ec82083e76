"""Tests of the requests of one repeat, with responses in an order that a real race seldom has."""

import json

from hms_spine import operations
from hms_spine.instance import Registration
from hms_spine.message import Answer

URL = "http://127.0.0.1:8001"


def test_a_registration_between_the_read_and_the_report_is_kept() -> None:
    own = Registration("photo", URL, version="v2", weight=20, check=False, is_repeated=True)
    explicit = Registration("photo", URL, version="v3", weight=0).body()
    listed = own.body()
    repeat = operations.repeat(own)
    request = next(repeat)
    while request.path != "/v1/agent/service/register":
        if request.method == "GET":
            request = repeat.send(Answer(200, json.dumps(listed).encode()))
        else:
            # The other registration has just replaced the TTL check.
            listed = explicit
            request = repeat.send(Answer(404, b""))
    sent = json.loads(request.body or b"")
    assert (sent["Meta"], sent["Weights"]) == (explicit["Meta"], explicit["Weights"])
