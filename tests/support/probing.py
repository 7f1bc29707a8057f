"""Asks for the health of a process as a probe does: over HTTP."""

import asyncio
import json
from collections.abc import Callable
from typing import Any


async def ask(url: str, request: str) -> tuple[int, dict[str, str], str]:
    """Send a request as it is written; return status, headers and body."""
    host, _, port = url.removeprefix("http://").rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(request.replace("\n", "\r\n").encode())
    async with asyncio.timeout(10):
        answer = (await reader.read()).decode()
    writer.close()
    head, _, body = answer.partition("\r\n\r\n")
    first, *lines = head.split("\r\n")
    return int(first.split()[1]), dict(line.split(": ", 1) for line in lines), body


async def probe(url: str, page: str = "ready") -> tuple[int, Any]:
    """Return the status of a page, and the report."""
    status, _, body = await ask(url, f"GET /{page} HTTP/1.1\nHost: probe\n\n")
    return status, json.loads(body)


async def until(url: str, state: Callable[[Any], bool], *, within: float = 60) -> Any:
    """Ask again and again until the report is as wanted; return it."""
    async with asyncio.timeout(within):
        while True:
            _, report = await probe(url)
            if state(report):
                return report
            await asyncio.sleep(0.02)
