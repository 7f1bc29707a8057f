"""Send a task that was skipped as the duplicate of a call which never committed.

A task class that skips duplicates takes its lock at the call, and a rollback does not release it.
A skipped call therefore names the lock's holder, and the sender checks that the holder exists.

If `apply_async` returns the result of an earlier call, the caller gets that call's task id. What
happens to the skipped call depends on the holder:

- If the holder has committed, nothing is sent.
- If it was rolled back or cancelled, the skipped call is sent with the holder's task id, bypassing
  the override of `apply_async`. If several of the task's classes override that method, the call
  becomes a dead letter.
- If it is still uncommitted two seconds after it was made, or is in another database, the skipped
  call is sent too.
- If it is unknown, or did not use the outbox, nothing is sent, and a warning is logged.
"""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, TypedDict
from uuid import UUID, uuid5

from celery import Task
from kombu.utils import json

from postroom._internal.cache import BoundedCache
from postroom._internal.logs import get_logger
from postroom.errors import StoreError, StoreUnavailable, Undecodable
from postroom.integrations.celery.recording import Publication, record
from postroom.message import Message, made_at
from postroom.store import Query, Store

_COMMIT_SECONDS = 2.0
"""How long after its call the holder's transaction is assumed to be open."""
_log = get_logger(__name__)


class Skip(TypedDict):
    """A skipped call."""

    holder_id: str
    """The message id of the call that took the lock."""
    task_id: str
    publications: list[Publication]
    """What to send if the holder does not exist; empty if that could not be recorded."""


class LockHolders:
    """Finds the call that took a lock, from the returned task id or from this process's calls."""

    def __init__(self) -> None:
        self._latest = BoundedCache[int, tuple[str, str]]()
        """The message id and task id of the last recorded call with the same arguments.
        After an eviction, a skipped call that names no holder is dropped with a warning."""

    def note(self, signature: Any, message_id: str) -> None:
        """Remember a call that was not skipped."""
        if count_overrides(signature):
            self._latest[_fingerprint(signature)] = message_id, signature.options["task_id"]

    def skip(self, signature: Any, duplicate_of: str | None) -> Skip | None:
        """Describe a skipped call; None if no call through an outbox is known to hold the lock."""
        holder_id, task_id = self._latest.get(_fingerprint(signature), ("", ""))
        if duplicate_of and duplicate_of not in (task_id, signature.options["task_id"]):
            holder_id = task_id = duplicate_of
        if made_at(holder_id) is None:  # Celery's own task ids are not UUIDv7
            _log.warning(
                "task %s was skipped by its apply_async, as the duplicate of an unknown call; if "
                "that was rolled back, the task does not run: take the lock inside the task",
                signature.task,
            )
            return None
        publications = []
        # A second override may add something that the task needs, such as its tenant.
        if count_overrides(signature) == 1:
            with suppress(Exception):  # a true duplicate must not fail; the sender reports it
                as_holder = signature.clone(task_id=task_id)
                publications = record(as_holder, overrides=False).publications
        return Skip(holder_id=holder_id, task_id=task_id, publications=publications)


class Replacements:
    """Decides in the sender whether a skipped call is sent in place of the lock's holder."""

    def __init__(self) -> None:
        self._sent_by = BoundedCache[str, str]()
        """For each call that this process knows to be sent, the id of the message that does so.
        After an eviction the store is asked, and if it has no record, the task is sent again."""

    def note(self, message: Message) -> None:
        """Remember a committed call."""
        self._sent_by[message.id] = message.id

    async def of(self, message: Message, skip: Skip, store: Store) -> Message | None:
        """Return the task to put for a skipped call; None for a true duplicate."""
        holder_id = skip["holder_id"]
        if self._sent_by.get(holder_id, message.id) != message.id:
            return None
        # Not the holder's id: its insert would then fail, if its transaction is still open.
        replacement_id = str(uuid5(UUID(holder_id), "replacement"))
        if await _exists(store, holder_id) or await _exists(store, replacement_id):
            return None
        now = datetime.now(UTC)
        age = (now - (made_at(holder_id) or now)).total_seconds()
        await asyncio.sleep(_COMMIT_SECONDS - max(age, 0))
        if await _exists(store, holder_id):
            return None
        task = message.headers["task"]
        if not skip["publications"]:
            raise Undecodable(
                f"task {task} was skipped as a duplicate of {skip['task_id']}, which was not "
                "committed: release the task class's lock, and send the task again"
            )
        self._sent_by[holder_id] = message.id
        return Message(
            type=message.type,
            id=replacement_id,
            payload=json.dumps({"publish": skip["publications"]}).encode(),
            headers={"task": task, "task-id": skip["task_id"]},
        )


async def _exists(store: Store, message_id: str) -> bool:
    try:
        # In this order, because the inbox row is written before the message's row is deleted.
        if await store.find(Query(ids=[message_id]), limit=1):
            return True
        return bool(await store.handled(message_id))
    except StoreUnavailable:
        raise
    except StoreError:
        return False  # a test has not opened the store, or its role may not read the inbox


def count_overrides(signature: Any) -> int:
    """Count the classes of the task that override `apply_async`."""
    classes = type(signature.app.tasks.get(signature.task)).__mro__
    return sum("apply_async" in vars(cls) for cls in classes if cls is not Task)


def _fingerprint(signature: Any) -> int:
    return hash(repr((signature.task, tuple(signature.args), sorted(signature.kwargs.items()))))
