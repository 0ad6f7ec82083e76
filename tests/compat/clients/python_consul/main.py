"""Tests the unmodified client `python-consul` with a server. The only argument is the server's address."""

import sys

from consul import Consul

import both
from report import Report


def main(address: str) -> int:
    host, port = address.split(":")
    report = Report()
    # This client has no filters, weights or metadata. Both clients have all of its functions.
    both.run(report, lambda: Consul(host, int(port)))
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
