"""Call the JetStream API for streams, consumers and single messages."""

import json
from base64 import b64decode
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from postroom._internal.printable import printable
from postroom.broker import APPLY
from postroom.brokers.client import StorageFull
from postroom.brokers.nats.connection import Connection, NoResponders
from postroom.brokers.nats.mapping import encode_raw, to_subject
from postroom.brokers.nats.publisher import PubAckParser
from postroom.errors import BrokerUnavailable, SettingsError, TopologyMissing

NO_STREAM, NO_CONSUMER, NO_MESSAGE = 10059, 10014, 10037
_DELETE_FAILED = 10057
MAX_BYTES_REQUIRED = 10113
NO_REPLICAS = frozenset({10074, 10120})
"""The server is not part of a cluster, or the account has no tier for that number of replicas."""
NO_PLACEMENT = frozenset({10002, 10005, 10023, 10047})
"""There are too few servers, or too little storage, for the replicas."""
_BAD_REQUEST = 400
_FULL = frozenset({10002, 10023, 10028, 10047, 10077})
"""A storage limit of the account, the server or the stream is reached."""


class ApiError(BrokerUnavailable):
    """JetStream replied with an error."""

    def __init__(self, what: str, error: Mapping[str, Any]) -> None:
        """Keep JetStream's `err_code` as `number`, and its status as `code`."""
        self.number = error.get("err_code")
        self.code = error.get("code")
        text = printable(str(error.get("description")))
        super().__init__(f"{what}: {text} ({self.code}, {self.number})")


class StoredMessage(NamedTuple):
    """A message as stored in a stream."""

    subject: bytes
    sequence: int
    headers: bytes
    data: bytes
    at: datetime
    timestamp: str
    """`at` in nanoseconds since 1970, as in the metadata of a delivery."""


class JetStream:
    """A JetStream API client on one connection."""

    def __init__(self, connection: Connection, *, timeout: float) -> None:
        """Wait up to `timeout` seconds for each reply."""
        self.connection = connection
        self._timeout = timeout

    async def request(self, what: str, body: object = None) -> dict[str, Any]:
        """Send an API request and return its reply. Raises ApiError or BrokerUnavailable."""
        data = b"" if body is None else json.dumps(body).encode()
        subject = f"$JS.API.{what}"
        try:
            arrived = await self.connection.request(subject, data, timeout=self._timeout)
        except NoResponders as error:
            raise BrokerUnavailable(
                "JetStream does not answer: it is not enabled for this account, or has no leader"
            ) from error
        try:
            answer = json.loads(arrived.data)
        except ValueError as error:
            raise BrokerUnavailable(f"the reply to {subject} is not JSON") from error
        if not isinstance(answer, dict):
            raise BrokerUnavailable(f"the reply to {subject} is not a JSON object")
        if isinstance(details := answer.get("error"), dict):
            raise ApiError(what, details)
        return answer

    async def store(self, stream: str, subject: str, lines: bytes, payload: bytes) -> None:
        """Publish one message. Raises BrokerUnavailable unless `stream` confirms it.

        Raises RefusedForGood if the header lines and the payload exceed `max_payload`.
        """
        limit = self.connection.max_payload
        message = encode_raw(to_subject(subject), subject, lines, payload, limit=limit)
        try:
            arrived = await self.connection.deliver(message, self._timeout)
        except NoResponders as error:
            raise TopologyMissing(f"no stream stores the subject {subject!r}; {APPLY}") from error
        refusal = PubAckParser(stream).read(arrived, subject)
        if refusal is not None:
            kind = StorageFull if _error_number(arrived.data) in _FULL else BrokerUnavailable
            raise kind(refusal.reason) from refusal

    async def stream(self, name: str, *, subjects: str | None = None) -> dict[str, Any] | None:
        """Return a stream's configuration and state, or None if it does not exist.

        With `subjects`, the state includes the message count of each matching subject.
        """
        body = None if subjects is None else {"subjects_filter": subjects}
        return await self._request_optional(f"STREAM.INFO.{name}", body, NO_STREAM)

    async def create_stream(self, config: Mapping[str, Any]) -> None:
        """Create a stream. Raises SettingsError if the server refuses the configuration."""
        await self._configure(f"STREAM.CREATE.{config['name']}", config, "stream", config["name"])

    async def update_stream(self, config: Mapping[str, Any]) -> None:
        """Update a stream. Raises SettingsError if the server refuses the configuration."""
        await self._configure(f"STREAM.UPDATE.{config['name']}", config, "stream", config["name"])

    async def consumer(self, stream: str, name: str) -> dict[str, Any] | None:
        """Return a consumer's configuration and state, or None if it does not exist."""
        return await self._request_optional(
            f"CONSUMER.INFO.{stream}.{name}", None, NO_CONSUMER, NO_STREAM
        )

    async def upsert_consumer(self, stream: str, config: Mapping[str, Any]) -> None:
        """Create or update a durable consumer. Raises SettingsError."""
        name = config["durable_name"]
        body = {"stream_name": stream, "config": {**config, "name": name}}
        await self._configure(f"CONSUMER.CREATE.{stream}.{name}", body, "consumer", name)

    async def consumers(self, stream: str) -> list[dict[str, Any]]:
        """Return a stream's consumers sorted by name; empty if the stream does not exist."""
        found: list[dict[str, Any]] = []
        while True:
            body = {"offset": len(found)}
            page = await self._request_optional(f"CONSUMER.LIST.{stream}", body, NO_STREAM)
            more = (page or {}).get("consumers") or []
            found += more
            if not more or len(found) >= (page or {}).get("total", 0):
                return sorted(found, key=lambda one: str(one.get("name")))

    async def delete_consumer(self, stream: str, name: str) -> None:
        """Delete a consumer, if it exists."""
        await self._request_optional(
            f"CONSUMER.DELETE.{stream}.{name}", None, NO_CONSUMER, NO_STREAM
        )

    async def message(self, stream: str, body: Mapping[str, object]) -> StoredMessage | None:
        """Return a stored message, or None if it or the stream does not exist.

        `body` holds `seq`, `seq` with `next_by_subj`, or `last_by_subj`.
        """
        what = f"STREAM.MSG.GET.{stream}"
        answer = await self._request_optional(what, dict(body), NO_MESSAGE, NO_STREAM)
        if answer is None:
            return None
        details = answer["message"]
        return StoredMessage(
            subject=str(details["subject"]).encode(),
            sequence=int(details["seq"]),
            headers=b64decode(details.get("hdrs") or ""),
            data=b64decode(details.get("data") or ""),
            at=moment(str(details["time"])),
            timestamp=_nanoseconds(str(details["time"])),
        )

    async def delete_message(self, stream: str, sequence: int) -> bool:
        """Delete one message; return False if it did not exist."""
        what = f"STREAM.MSG.DELETE.{stream}"
        body = {"seq": sequence, "no_erase": True}
        try:
            await self.request(what, body)
        except ApiError as refused:
            if refused.number in {NO_MESSAGE, NO_STREAM} or refused.code == _BAD_REQUEST:
                return False
            if refused.number == _DELETE_FAILED and not await self.message(
                stream, {"seq": sequence}
            ):
                return False  # another client has deleted it
            raise
        return True

    async def purge(self, stream: str, subject: str) -> int:
        """Delete a subject's messages from a stream; return how many."""
        answer = await self._request_optional(
            f"STREAM.PURGE.{stream}", {"filter": subject}, NO_STREAM
        )
        return int((answer or {}).get("purged", 0))

    async def _request_optional(
        self, what: str, body: object, *numbers: int
    ) -> dict[str, Any] | None:
        try:
            return await self.request(what, body)
        except ApiError as refused:
            if refused.number in numbers:
                return None
            raise

    async def _configure(self, what: str, body: object, kind: str, name: object) -> None:
        try:
            await self.request(what, body)
        except ApiError as refused:
            if refused.code == _BAD_REQUEST:
                raise SettingsError(
                    f"{kind} {name!r} cannot be created or updated: {refused.reason}"
                ) from refused
            raise


def _error_number(reply: bytes) -> int | None:
    try:
        return int(json.loads(reply)["error"]["err_code"])
    except ValueError, TypeError, KeyError:
        return None


def moment(text: str) -> datetime:
    """Parse a JetStream timestamp."""
    whole, _, rest = text.removesuffix("Z").partition(".")
    return datetime.fromisoformat(f"{whole}.{rest[:6]:0<6}").replace(tzinfo=UTC)


def _nanoseconds(text: str) -> str:
    whole, _, fraction = text.removesuffix("Z").partition(".")
    return f"{int(moment(whole).timestamp())}{fraction:0<9}"


def overlaps(patterns: Sequence[str], others: Sequence[str]) -> bool:
    """Whether some subject matches both one of the patterns and one of the others."""
    return any(
        _overlap(first.split("."), second.split(".")) for first in patterns for second in others
    )


def _overlap(first: Sequence[str], second: Sequence[str]) -> bool:
    for words in zip(first, second, strict=False):
        if ">" in words:
            return True
        if "*" not in words and words[0] != words[1]:
            return False
    return len(first) == len(second)


def covers(pattern: str, subject: str) -> bool:
    """Whether `pattern` matches everything that `subject`, which may have wildcards, matches."""
    ours, theirs = pattern.split("."), subject.split(".")
    for index, word in enumerate(ours):
        if word == ">":
            return len(theirs) > index
        if index >= len(theirs) or theirs[index] == ">":
            return False
        if word not in {"*", theirs[index]}:
            return False
    return len(ours) == len(theirs)


def any_covers(patterns: Sequence[str], subject: str) -> bool:
    """Whether any of the patterns covers the subject."""
    return any(covers(pattern, subject) for pattern in patterns)
