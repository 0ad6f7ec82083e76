"""Check of the demo's rollouts. It reads the metrics of one sidecar itself, so the demo needs no Prometheus.

    python3 deploy/demo/check.py URL-OF-THE-METRICS
"""

import re
import sys
import urllib.request

NO_DATA = 75
REQUESTS_MIN = 30


def main(url: str) -> int:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=20.0) as answer:
        lines = answer.read().decode().splitlines()
    inbound = (line for line in lines if line.startswith("envoy_http_downstream_rq_xx") and '"inbound"' in line)
    by_class = {re.findall(r'class="(\d)"', line)[0]: int(line.split()[-1]) for line in inbound}
    requests, errors = sum(by_class.values()), by_class.get("5", 0)
    return NO_DATA if requests < REQUESTS_MIN else int(errors > requests / 100)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
