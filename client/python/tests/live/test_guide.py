"""Test of the Python example in docs/getting-started.md."""

import re
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from hms_spine import Spine

from ..wait import until
from .conftest import Server

PAGE = Path(__file__).parents[4] / "docs/getting-started.md"


def test_the_example_keeps_working_after_its_checks(
    server: Server, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    statuses: list[int | str] = []

    class Handler(SimpleHTTPRequestHandler):
        """Handler of `python3 -m http.server`."""

        def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
            statuses.append(code)

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=str(tmp_path))) as program:
        threading.Thread(target=program.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{program.server_port}"
        (example,) = re.findall(r"```python\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
        exec(example.replace("http://localhost:8500", server.url).replace("http://localhost:8001", url), {})
        assert re.fullmatch(rf"{url}\ngreen\nworking as number \d+\n", capsys.readouterr().out)
        # Three failures would make the instance critical.
        until(lambda: len(statuses) > 3)
        assert (set(statuses), Spine(server.url).lookup("identity")) == ({200}, url)
        program.shutdown()
