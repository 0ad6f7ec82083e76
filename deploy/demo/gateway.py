"""Gateway: the single address for users of all kiosks. It finds the kiosks in the registry, and forwards requests.

`POST /email/apply` goes to an instance of `email-svc`, `POST /photo/upload` to one of `photo-svc`. If a kiosk is
unavailable, requests for it get status 503. Requests for other kiosks are not affected.
"""

import argparse
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import uvicorn
from fastapi import FastAPI, Request, Response
from fastapi.responses import JSONResponse
from hms_spine import BreakerPolicy, CircuitOpen, NotFound, Unavailable, aio
from hms_spine.httpx import AsyncTransport

#: First part of the path, and the service that gets its requests.
ROUTES = {"email": "email-svc", "photo": "photo-svc"}

#: After three failed calls, a kiosk gets no requests for 2 s. This is short, so that the demo shows the recovery soon.
BREAKER = BreakerPolicy(failures=3, rest=2.0)


def gateway() -> FastAPI:
    """Creates the application. Its transport caches the instances, so that no request waits for the registry."""
    client = httpx.AsyncClient(transport=AsyncTransport(aio.Spine(), ROUTES.values(), breaker=BREAKER), timeout=5.0)

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        async with client:
            yield

    app = FastAPI(title="gateway", lifespan=lifespan)

    @app.get("/health")
    def health() -> dict[str, bool]:
        return {"up": True}

    @app.post("/{route}/{path:path}")
    async def pass_on(route: str, path: str, request: Request) -> Response:
        if route not in ROUTES:
            return JSONResponse({"error": f"no kiosk {route!r}: choose one of {list(ROUTES)}"}, status_code=404)
        try:
            response = await client.post(f"http://{ROUTES[route]}/{path}", content=await request.body())
        except (CircuitOpen, NotFound, Unavailable, httpx.TransportError) as error:
            reason = f"{type(error).__name__}: {error}"
            return JSONResponse({"error": f"{ROUTES[route]} is closed: {reason}"}, status_code=503)
        return Response(response.content, response.status_code, media_type=response.headers.get("content-type"))

    return app


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=8080)
    options = parser.parse_args()
    uvicorn.run(gateway(), host=options.host, port=options.port, log_level="info")


if __name__ == "__main__":
    main()
