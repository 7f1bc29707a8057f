"""Let handlers that run at the same time use a shared session one after the other.

A run claims a session at its first use, and keeps the claim until its transaction or call has
ended. It waits for the earlier claims if it or they are exclusive. Each wait has a deadline,
because the waiting run may hold a lock in the database that the earlier run needs.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, Token
from typing import Any, NoReturn

_WAIT = 10.0
"""Seconds to wait for each earlier claim."""
_QUEUE = "_postroom_claims"
_IN_USE = (
    "the handler uses a SQLAlchemy session that another running handler is using, such as a global "
    "one; create it with `scoped_session` or `async_scoped_session`, or use `context.connection`"
)
current_claims = ContextVar["SessionClaims | None"]("postroom_session_claims", default=None)


class SessionClaims:
    """The claims of one transaction, or of one call without a transaction."""

    __slots__ = ("_ended", "_queues", "expirations", "has_ended", "has_failed", "known", "refusal")

    def __init__(self) -> None:
        """`_ended` is created with the first claim, because most runs make none."""
        self.known: set[int] = set()
        """The `hash_key` of each session that the run may use without another check."""
        self.expirations: dict[int, Callable[[SessionClaims], None]] = {}
        """By `hash_key`: expires the objects of a session that may have joined."""
        self.refusal: str | None = None
        self.has_ended = self.has_failed = False
        self._queues: dict[int, dict[SessionClaims, bool]] = {}
        self._ended: threading.Event

    def take(self, session: Any, *, is_exclusive: bool, can_wait: bool) -> None:
        """Return when the session is free; raise if that takes too long."""
        # One operation on a dictionary is atomic, and its order is that of the claims.
        queue: dict[SessionClaims, bool] = vars(session).setdefault(_QUEUE, {})
        if not self._queues:
            self._ended = threading.Event()
        self._queues[session.hash_key] = queue
        if is_exclusive and queue.get(self) is False:
            del queue[self]  # a shared claim may have let others pass
        queue.setdefault(self, is_exclusive)
        for earlier, excludes in queue.copy().items():
            if earlier is self:
                return
            must_wait = (is_exclusive or excludes) and not earlier.has_ended
            if must_wait and not earlier._ended.wait(_WAIT if can_wait else 0):  # noqa: SLF001
                queue.pop(self, None)
                self.refuse(_IN_USE)

    def refuse(self, reason: str) -> NoReturn:
        """Raise, and fail the attempt even if the handler catches the error."""
        self.refusal = reason
        raise RuntimeError(reason)

    def begin_handler(self) -> Token[SessionClaims | None]:
        """Become `current_claims`; each handler of a batch joins its sessions anew."""
        self.known.clear()
        self._expire()
        return current_claims.set(self)

    def _expire(self) -> None:
        for expire in self.expirations.values():
            expire(self)

    def release(self, *, has_failed: bool = False) -> None:
        """Pass the sessions on."""
        self.has_ended, self.has_failed = True, has_failed
        if not self._queues:
            return
        try:
            self._expire()
        finally:
            for queue in self._queues.copy().values():
                queue.pop(self, None)
            self._ended.set()


@contextmanager
def claims_of_call() -> Iterator[None]:
    """Surround a handler without a transaction."""
    claims = SessionClaims()
    token = claims.begin_handler()
    try:
        yield
    finally:
        current_claims.reset(token)
        claims.release()
    if claims.refusal:
        raise RuntimeError(claims.refusal)
