"""Kiosk: a small service that is registered while it runs.

It repeats its registration every 10 s. It deregisters itself when it is stopped. If it is killed, it no longer reports
to its TTL check, and the registry removes it after 30 s.
"""

import argparse
import itertools
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from fastapi import FastAPI, HTTPException
from hms_spine import aio


def kiosk(name: str, url: str, version: str | None = None, is_faulty: bool = False) -> FastAPI:
    """Creates the service `name`, which other programs reach at `url`."""

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        async with aio.Spine().serving(name, url, id=version and f"{name}-{version}", version=version, check=False):
            yield

    app = FastAPI(title=name, lifespan=lifespan)
    numbers = itertools.count(1)

    @app.get("/health")
    def health() -> dict[str, bool]:
        return {"up": True}

    @app.post("/{request:path}")
    def take(request: str) -> dict[str, object]:
        if is_faulty and next(numbers) % 10 == 0:
            raise HTTPException(500)
        # A real kiosk would send the mail or store the photo here.
        answer: dict[str, object] = {"kiosk": name, "pid": os.getpid(), "request": request, "status": "queued"}
        return {**answer, "version": version} if version else answer

    return app


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--url", help="URL at which other programs reach the kiosk; default: http://HOST:PORT")
    parser.add_argument("--version", help="version of the kiosk; its ID is then NAME-VERSION")
    parser.add_argument("--faulty", action="store_true", help="fail a tenth of the requests, but not the health check")
    options = parser.parse_args()
    url = options.url or f"http://{options.host}:{options.port}"
    # The port is opened before the registration, so that an early request waits for the kiosk and isn't refused.
    with socket.create_server((options.host, options.port), backlog=128) as listener:
        app = kiosk(options.name, url, options.version, options.faulty)
        server = uvicorn.Server(uvicorn.Config(app, log_level="info"))
        server.run(sockets=[listener])


if __name__ == "__main__":
    main()
