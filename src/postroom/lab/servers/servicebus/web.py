"""A minimal HTTP/1.1 server for the management API and the control commands."""

import asyncio
from contextlib import closing
from http import HTTPStatus
from xml.etree.ElementTree import tostring

from postroom._internal.logs import get_logger
from postroom.lab.servers.servicebus import atom, control, management
from postroom.lab.servers.servicebus.errors import Refused
from postroom.lab.servers.servicebus.faults import Faults
from postroom.lab.servers.servicebus.management import Request
from postroom.lab.servers.servicebus.namespace import Namespace

_LOG = get_logger(__name__)


async def serve(
    namespace: Namespace, faults: Faults, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Answer the requests of one connection until the client closes it."""
    with closing(writer):
        try:
            while True:
                status, content_type, body = _answer(namespace, faults, await _read(reader))
                head = (
                    f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n"
                    f"Content-Type: {content_type}; charset=utf-8\r\n"
                    f"Content-Length: {len(body)}\r\n\r\n"
                )
                writer.write(head.encode() + body)
                await writer.drain()
        except asyncio.IncompleteReadError, ConnectionError:
            return
        except Exception:  # noqa: BLE001 - other connections go on
            _LOG.exception("closing an HTTP connection after an error")


async def _read(reader: asyncio.StreamReader) -> Request:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").strip().split("\r\n")
    method, target, _ = first.split(" ")
    fields = (line.partition(":") for line in lines)
    headers = {name.lower(): value.strip() for name, _, value in fields}
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    return Request(method, target, headers, body)


def _answer(namespace: Namespace, faults: Faults, request: Request) -> tuple[int, str, bytes]:
    if request.target.startswith(control.PATH):
        try:
            result = faults.run(request.target.removeprefix(control.PATH), request.body)
        except Refused as error:
            return error.status, "text/plain", str(error).encode()
        return 200, "application/json", result
    try:
        status, document = management.answer(namespace, request)
    except Refused as error:
        return error.status, "application/xml", tostring(atom.error(error))
    return status, "application/atom+xml", b"" if document is None else tostring(document)
