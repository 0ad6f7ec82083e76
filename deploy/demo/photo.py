"""Kiosk for photos, without any code for the registry. `spine run` starts it, checks it and registers it."""

import argparse
import os

import uvicorn
from fastapi import FastAPI

app = FastAPI(title="photo-svc")


@app.get("/health")
def health() -> dict[str, bool]:
    return {"up": True}


@app.post("/{request:path}")
def take(request: str) -> dict[str, object]:
    return {"kiosk": "photo-svc", "pid": os.getpid(), "request": request, "status": "queued"}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, required=True)
    options = parser.parse_args()
    uvicorn.run(app, host=options.host, port=options.port)
