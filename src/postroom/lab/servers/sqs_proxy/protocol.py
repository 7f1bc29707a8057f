"""The parts of SQS's JSON protocol and SNS's query protocol that the proxy needs."""

import json
import time
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import parse_qsl
from xml.sax.saxutils import escape

from postroom.lab.errors import Unavailable

Fields = dict[str, Any]
ACCOUNT = "000000000000"
JSON = "application/x-amz-json-1.0"
_MAX_IDLE = 5.0
"""Seconds for which a connection is reused; the server closes idle ones much later."""


class ErrorReply(Unavailable):
    """An error response of SQS or SNS."""

    def __init__(self, code: str, text: str, status: int = HTTPStatus.BAD_REQUEST) -> None:
        super().__init__(f"{code}: {text}")
        self.code, self.text, self.status = code, text, status


class Upstream:
    """Makes blocking requests to ElasticMQ, which checks no signatures."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[HTTPConnection, float]] = []

    def call(self, action: str, queue: str = "", **fields: Any) -> Fields:
        """Return the response. Raises ErrorReply, or Unavailable if there is none."""
        if queue:
            fields["QueueUrl"] = f"http://127.0.0.1:{self._port}/{ACCOUNT}/{queue}"
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": JSON}
        connection = self._connection()
        try:
            connection.request("POST", "/", json.dumps(fields).encode(), headers)
            response = connection.getresponse()
            reply: Fields = json.loads(response.read() or "{}")
        except (OSError, HTTPException, ValueError) as error:
            connection.close()
            raise Unavailable(f"ElasticMQ: {error!r}") from error
        self._idle.append((connection, time.monotonic()))
        if response.status != HTTPStatus.OK:
            code = reply["__type"].rpartition("#")[2]
            raise ErrorReply(code, reply.get("Message", ""), response.status)
        return reply

    def close(self) -> None:
        """Close the idle connections; the object remains usable."""
        idle, self._idle = self._idle, []
        for connection, _ in idle:
            connection.close()

    def _connection(self) -> HTTPConnection:
        with suppress(IndexError):
            while True:
                connection, used_at = self._idle.pop()
                if time.monotonic() - used_at < _MAX_IDLE:
                    return connection
                connection.close()
        return HTTPConnection("127.0.0.1", self._port, timeout=60)


def parse_sns(body: bytes) -> Fields:
    """Return an SNS request; the entries of a batch become those of SendMessageBatch."""
    request: Fields = {}
    for path, value in parse_qsl(body.decode()):
        *parents, name = path.split(".")
        fields = request
        for parent in parents:
            fields = fields.setdefault(parent, {})
        fields[name] = value
    if batch := request.pop("PublishBatchRequestEntries", None):
        request["Entries"] = list(batch["member"].values())
        for entry in request["Entries"]:
            attributes = entry["MessageAttributes"]["entry"].values()
            entry["MessageAttributes"] = {pair["Name"]: pair["Value"] for pair in attributes}
            entry["MessageBody"] = entry.pop("Message")
    return request


def to_xml(value: object) -> str:
    """Return an SNS response."""
    if isinstance(value, dict):
        return "".join(f"<{name}>{to_xml(child)}</{name}>" for name, child in value.items())
    if isinstance(value, list):
        return "".join(to_xml({"member": member}) for member in value)
    return escape(value) if isinstance(value, str) else json.dumps(value)


def metadata(message: Fields) -> Fields:
    """Return the id, key and other fields that the driver packs into one attribute."""
    return dict(json.loads(message["MessageAttributes"]["postroom"]["StringValue"]))
