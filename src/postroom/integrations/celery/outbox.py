"""Store Celery tasks as messages, and add the consumer that publishes them."""

import struct
from datetime import UTC, datetime, timedelta
from typing import Any, Unpack

from amqp.exceptions import AMQPError
from celery import Celery
from celery.app.task import Context as Request
from celery.canvas import Signature
from kombu import serialization
from kombu.exceptions import ContentDisallowed, KombuError
from kombu.utils import json

from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom.app.host import Host, bound_consumer, require_sync_put
from postroom.connections import SqlalchemySession, SyncConnection
from postroom.consumer import AsyncCallContext
from postroom.consumer.options import ConsumerArguments
from postroom.errors import (
    BrokerUnavailable,
    InvalidMessage,
    PostroomError,
    SettingsError,
    Undecodable,
)
from postroom.integrations.celery.publisher import Publisher
from postroom.integrations.celery.recording import record
from postroom.integrations.celery.skips import LockHolders, Replacements, count_overrides
from postroom.message import Message, new_id_text
from postroom.message.chain import chain_headers_of
from postroom.message.derived_ids import requested_ids
from postroom.policies.route import local_type
from postroom.store import Store

_CONNECTION_OPTIONS = ("connection", "producer", "publisher")
_INVALID_CALL = (
    TypeError,
    ValueError,
    KeyError,
    OverflowError,
    KombuError,
    AMQPError,
    struct.error,
)


class CeleryOutbox:
    """Sends a Celery task if and only if the caller's transaction commits, at least once.

        tasks = CeleryOutbox(app, celery)
        task_id = tasks.send(session, ship.s("42"))

    It adds the consumer `name` to the application, with the given `options`.
    """

    def __init__(
        self,
        app: Host,
        celery: Celery,
        *,
        name: str = "celery",
        socket_timeout: Duration = "10s",
        **options: Unpack[ConsumerArguments],
    ) -> None:
        # isinstance would accept `current_app`, which is another app in a handler's thread.
        if not issubclass(type(celery), Celery):
            raise SettingsError(
                f"CeleryOutbox(app, celery) needs your Celery(...), not a {type(celery).__name__}"
            )
        timeout = to_timedelta("socket_timeout", socket_timeout, SettingsError)
        check_span("socket_timeout", timeout, least=timedelta(milliseconds=1))
        self._app, self._celery = app, celery
        self._publisher = Publisher(celery, timeout)
        self._holders = LockHolders()
        self._replacements = Replacements()
        self._type = local_type(name, "task")
        options["errors"] = {BrokerUnavailable: "pause", **options.get("errors", {})}
        options["broker"] = None
        options.setdefault("on_dead", "continue")  # its keys only keep calls apart
        self.consumer = app.consumer(name, **options)
        """Publishes the stored tasks."""
        self.consumer.on(self._type, transaction=False)(self._publish_in_thread)

    def send(
        self, session: SqlalchemySession | SyncConnection, signature: Signature, **options: Any
    ) -> str:
        """Put the task into the transaction and return its id; see `message`."""
        require_sync_put(session, "tasks.message(signature)")
        message = self.message(signature, **options)
        self._app.put(session, message)
        return message.headers["task-id"]

    def message(self, signature: Signature, **options: Any) -> Message:
        """Return the task as a message for any `put`; its id is the default task id.

        The options are those of `apply_async`. Raises InvalidMessage for a task that cannot be
        sent, with Celery's error as the cause. If the task's `apply_async` skips it, the message
        publishes nothing, unless the call that it duplicates was rolled back.
        """
        self._require_own_task(signature)
        options = signature.options | options
        misplaced = options.keys() & {"unique", "unique_for", "unique_per", "expires_in"}
        if misplaced and not count_overrides(signature):  # a task's own class may read them
            raise InvalidMessage(
                f"Celery would ignore {', '.join(sorted(misplaced))}: use its `expires`, and pass "
                "`unique` to app.put(session, tasks.message(signature), unique=...)"
            )
        # A given task id may be any text, and may be used twice; a message id may not.
        message_id = self._message_id(signature, options.get("task_id"))
        options["task_id"] = str(options.get("task_id") or message_id)
        if any(options.get(name) for name in _CONNECTION_OPTIONS):
            raise InvalidMessage("the outbox has its own connections: omit connection and producer")
        key = None
        try:
            deliver_at = self._due(options.pop("countdown", None), options.pop("eta", None))
            signature = Signature(dict(signature, options=options), app=self._celery)
            if self._celery.conf.task_always_eager:
                payload = json.dumps({"eager": self._serialize(signature)})
            else:
                recording = record(signature)
                payload = json.dumps({"publish": recording.publications})
                if recording.publications:
                    self._holders.note(signature, message_id)
                else:
                    skip = self._holders.skip(signature, recording.duplicate_of)
                    payload = json.dumps({"publish": [], "skip": skip})
                    if skip and skip["publications"]:
                        key = skip["holder_id"]  # so that only one call replaces the holder
                    options["task_id"] = recording.duplicate_of or options["task_id"]
        except _INVALID_CALL as error:
            reason = error.reason if isinstance(error, PostroomError) else error
            raise InvalidMessage(f"task {signature.task} cannot be sent: {reason}") from error
        return Message(
            type=self._type,
            id=message_id,
            key=key,
            payload=payload.encode(),
            headers={"task": signature.task, "task-id": options["task_id"]},
            deliver_at=deliver_at,
        )

    def _message_id(self, signature: Any, task_id: object) -> str:
        ids = requested_ids()
        # A class that skips duplicates could take a retry for the call that holds its lock.
        if ids is None or count_overrides(signature):
            return new_id_text()
        arguments = repr((signature.args, signature.kwargs)).encode()
        return ids.next_id((self._type, signature.task, str(task_id or "")), arguments)

    def _require_own_task(self, signature: Any) -> None:
        if not isinstance(signature, Signature):
            raise InvalidMessage(
                'pass a signature, such as ship.s("42") or celery.signature("shop.ship", ["42"])'
            )
        if kind := signature.subtask_type:
            raise InvalidMessage(
                f"a {kind} cannot be sent through the outbox: use link=, or send one task that "
                f"starts the {kind}"
            )
        if signature.app.conf is not self._celery.conf:
            raise InvalidMessage(
                f"task {signature.task} belongs to another Celery app than this outbox; for a "
                "shared_task, call set_default() on your app"
            )

    def _due(self, countdown: Any, eta: Any) -> datetime | None:
        if countdown:
            return datetime.now(UTC) + timedelta(seconds=countdown)
        if isinstance(eta, str):
            eta = datetime.fromisoformat(eta)
        if eta is None:
            return None
        if not isinstance(eta, datetime):
            raise InvalidMessage("eta must be a datetime; for seconds, use countdown")
        return eta if eta.tzinfo else eta.replace(tzinfo=UTC)  # as a Celery worker reads it

    def _serialize(self, signature: Any) -> object:
        task = signature.type
        if task.typing and hasattr(task, "__header__"):
            task.__header__(*signature.args, **signature.kwargs)
        serializer = signature.options.get("serializer") or task.serializer
        return serialization.dumps(dict(signature), serializer)

    async def _publish_in_thread(self, message: Message, context: AsyncCallContext) -> None:
        """Async, because the application's middleware may be."""
        stored = json.loads(message.payload)
        if not stored.get("skip"):
            self._replacements.note(message)
            await context.run_sync(self._publish, stored, _request_headers(message))
        elif task := await self._replacements.of(message, stored["skip"], self._store()):
            await context.put(task)

    def _store(self) -> Store:
        return bound_consumer(self._app, self.consumer).store

    def _publish(self, stored: dict[str, Any], headers: dict[str, str]) -> None:
        if "eager" in stored:
            signature = self._deserialize(*stored["eager"])
            _add_headers(signature.options, headers)
            if self._celery.conf.task_always_eager:
                if signature.task not in self._celery.tasks:
                    self._celery.loader.import_default_modules()
                signature.apply()
                return
            stored["publish"] = record(signature).publications
        for publication in stored["publish"]:
            _add_headers(publication["options"], headers)
            self._publisher.publish(publication)

    def _deserialize(self, content_type: str, encoding: str, body: str | bytes) -> Any:
        accept = serialization.prepare_accept_content(self._celery.conf.accept_content)
        try:
            fields = serialization.loads(body, content_type, encoding, accept=accept)
        except ContentDisallowed as error:
            raise Undecodable(f"Celery's accept_content does not list {content_type}") from error
        return Signature(fields, app=self._celery)


def _request_headers(message: Message) -> dict[str, str]:
    """Return its chain headers, except those that a Celery worker would read as its own."""
    return {
        name: text
        for name, text in chain_headers_of(message.headers).items()
        if name != "compression" and not hasattr(Request, name)
    }


def _add_headers(options: dict[str, Any], headers: dict[str, str]) -> None:
    if headers:
        options["headers"] = headers | (options.get("headers") or {})
