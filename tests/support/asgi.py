"""Starlette's test client, imported without its warning."""

import warnings

with warnings.catch_warnings():
    warnings.filterwarnings("ignore", "Using `httpx` with")  # Starlette prefers another client
    warnings.filterwarnings("ignore", "The anyio.abc")  # in the oldest supported Starlette
    from starlette.testclient import TestClient

__all__ = ["TestClient"]
