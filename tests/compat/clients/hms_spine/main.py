"""Tests `hms_spine` with the endpoints that Consul lacks. The first argument is a server with a sealing key."""

import sys

from hms_spine import NotFound, Spine, SpineError

from report import Report, raises


def secret(spine: Spine) -> None:
    assert spine.put_secret("db", b"\x00\xff", expected=0) == 1
    raises(SpineError, "version", lambda: spine.put_secret("db", "late", expected=0))
    assert spine.rotate_secret("db") == 2
    assert (spine.secret("db", version=1), len(spine.secret("db"))) == (b"\x00\xff", 64)
    assert spine.delete_secret("db")
    raises(NotFound, "db", lambda: spine.secret("db"))


def secrets(spine: Spine) -> None:
    for name in ("app/a", "app/b", "app/b", "other"):
        spine.put_secret(name, "x")
    assert spine.secrets("app/") == {"app/a": 1, "app/b": 2}


if __name__ == "__main__":
    report, client = Report(), Spine(f"http://{sys.argv[1]}")
    report.check("secret", lambda: secret(client))
    report.check("secrets", lambda: secrets(client))
    sys.exit(1 if report.failed else 0)
