"""The client that injects faults into a running stand-in and looks inside it."""

import json
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

PATH = "/$control/"


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrival:
    """A message that a queue or topic accepted. Values that JSON lacks are given as text."""

    message_id: str | None
    session_id: str | None
    properties: dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldMessage(Arrival):
    """A message in a queue, a subscription or a dead-letter queue."""

    sequence_number: int
    delivery_count: int
    """Failed deliveries so far, as in the AMQP header: 0 during the first delivery."""
    locked: bool
    dead_letter_reason: str | None
    dead_letter_description: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Counters:
    """Totals since the server started."""

    throttled: int = 0
    """Requests that were answered with server-busy."""
    expired_locks: int = 0
    accepted_sessions: int = 0
    dropped_duplicates: int = 0
    sent_batches: int = 0
    """Accepted transfers; a single message counts as one."""


class Control:
    """Blocking calls to the stand-in. A `prefix` selects entities by the start of their path.

    A path is `QUEUE` or `TOPIC/subscriptions/NAME`, optionally with `/$deadletterqueue`.
    Methods that take a path raise LookupError if there is no such entity.
    """

    def __init__(self, management_port: int) -> None:
        """Use the stand-in with this HTTP port on 127.0.0.1."""
        self._port = management_port

    def answers(self) -> bool:
        """Return whether the stand-in is running."""
        try:
            self.counters("")
        except OSError:
            return False
        return True

    def throttle(self, prefix: str, per_second: int | None, *, strict: bool = False) -> None:
        """Share so many credits a second among the entities; None lifts the limit.

        A message that is sent, delivered or peeked costs one credit. Without credits, AMQP
        requests get server-busy and deliveries wait. With 0, a receiver that has a message
        due is also detached with server-busy. With `strict`, a batch that costs more than the
        remaining credits is refused.
        """
        options = {"strict": True} if strict else {}
        self._call("throttle", prefix=prefix, per_second=per_second, **options)

    def expire_locks(self, prefix: str) -> int:
        """Expire all message locks and session locks now; return how many."""
        return int(self._call("expire_locks", prefix=prefix))

    def cut_connections(self, prefix: str) -> int:
        """Drop the TCP connections that have links to the entities; return how many."""
        return int(self._call("cut_connections", prefix=prefix))

    def record(self, entity: str) -> None:
        """Start to record the arrivals at a queue or topic, which need not exist yet."""
        self._call("record", path=entity)

    def arrivals(self, entity: str, skip: int = 0) -> list[Arrival]:
        """Return the messages accepted since `record`, in order, without dropped duplicates."""
        return [Arrival(**fields) for fields in self._call("arrivals", path=entity, skip=skip)]

    def messages(self, entity_path: str) -> list[HeldMessage]:
        """Return what the entity holds, by sequence number."""
        return [HeldMessage(**fields) for fields in self._call("messages", path=entity_path)]

    def sessions(self, entity_path: str) -> list[str]:
        """Return the ids of the locked sessions, sorted."""
        return list(self._call("sessions", path=entity_path))

    def counters(self, prefix: str) -> Counters:
        """Return the totals of the entities, including deleted ones."""
        return Counters(**self._call("counters", prefix=prefix))

    def _call(self, command: str, **arguments: object) -> Any:
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=60)) as connection:
            connection.request("POST", PATH + command, json.dumps(arguments).encode())
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != 200:
            raise LookupError(body)
        return json.loads(body)
