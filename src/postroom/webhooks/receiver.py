"""Verify a webhook, store it in a consumer's inbox, commit, and only then answer."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Unpack
from uuid import uuid4

from postroom._internal.logs import get_logger
from postroom.app.host import Host, bound_consumer
from postroom.connections import persistently, persistently_async
from postroom.connections.at_once import Awaited, at_once
from postroom.connections.captures import captures
from postroom.connections.detect import SUPPRESSED, raises_commit_errors
from postroom.connections.failures.outages import caused_by_setup
from postroom.connections.transaction import JoinedTransaction, join, join_async
from postroom.consumer import Consumer
from postroom.consumer.failures import reason_without_sql
from postroom.consumer.handler_functions import is_async
from postroom.consumer.options import ConsumerArguments
from postroom.errors import SettingsError, UnknownType
from postroom.message import Message
from postroom.store import Addressed, Kept, consumer_of, inbox_route
from postroom.webhooks import views
from postroom.webhooks.errors import WebhookRefused
from postroom.webhooks.shared_ids import NOT_COMPARED, Deduplication, keep_each_body
from postroom.webhooks.signatures import Verifier
from postroom.webhooks.views import Reply

_log = get_logger(__name__)
_MAX_NAME_BYTES = 255
_ACCEPTED = Reply(200, "accepted")


class WebhookReceiver:
    """An ASGI application for one sender's webhooks, with views for Django and Flask.

        stripe = WebhookReceiver(app, "stripe", Stripe(secret))
        api.add_route("/webhooks/stripe", stripe)

        @stripe.on("invoice.paid", into=dict)
        def paid(event, context): ...

    It adds the consumer `name` to the application, with the given `options`.

    A refused request is logged, and nothing is stored. It gets one of these statuses:

    - 400: a header or the id is missing, or the timestamp is off by more than the scheme's
      `tolerance`, which is 5 minutes by default.
    - 401: the signature is wrong.
    - 413: the body exceeds `max_body_bytes`, which is 1 MiB by default, and 25 MiB for GitHub.
    - 500: a middleware has used up the body, or the body did not arrive in full.
    - 503: the database has failed, or its role lacks a grant.
    """

    def __init__(
        self,
        app: Host,
        name: str,
        verifier: Verifier,
        *,
        max_body_bytes: int | None = None,
        **options: Unpack[ConsumerArguments],
    ) -> None:
        if isinstance(verifier, type) or not hasattr(verifier, "verify"):
            raise SettingsError("pass a scheme with its secret, such as Stripe(secret)")
        if max_body_bytes is None:
            max_body_bytes = getattr(verifier, "max_body_bytes", 2**20)
        if not isinstance(max_body_bytes, int) or max_body_bytes < 1:
            raise SettingsError("max_body_bytes must be a positive number, such as 2**20")
        self._app = app
        self._verifier = verifier
        self._max_bytes = max_body_bytes
        self._capture: object = None
        self._capture_id = ""
        options["errors"] = {UnknownType: "dead", **options.get("errors", {})}
        options["broker"] = None
        self.consumer = app.consumer(name, **options)
        """Handles the stored webhooks."""
        self.on = self.consumer.on
        """Register a handler; see `Consumer.on`."""
        self.django_view = views.django_view(self.receive, max_body_bytes)
        """A view for `path`, exempt from CSRF checks and logins."""
        self.flask_view = views.flask_view(self.receive, max_body_bytes, name)
        """A view function for a POST route."""

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer an ASGI request."""
        await views.serve_asgi(self.receive_async, self._max_bytes, scope, receive, send)

    def receive(self, headers: Mapping[str, str], body: bytes) -> Reply:
        """Store the webhook through a sync `begin`; return the status and text to answer with."""
        if isinstance(message := self._verify(headers, body), Reply):
            return message
        return self._store_blocking(message)

    async def receive_async(self, headers: Mapping[str, str], body: bytes) -> Reply:
        """Like `receive`, for a `begin` of either kind."""
        if isinstance(message := self._verify(headers, body), Reply):
            return message
        if self._begin_is_async:
            return await self._store(message, awaited=True)
        return await asyncio.to_thread(self._store_blocking, message)

    def _verify(self, headers: Mapping[str, str], body: bytes) -> Message | Reply:
        if len(body) > self._max_bytes:
            return views.too_large(self._max_bytes)
        try:
            lowered = {name.lower(): value for name, value in headers.items()}
            message = self._verifier.verify(lowered, body)
            return _ACCEPTED if message is None else _storable(message)
        except WebhookRefused as refusal:
            _log.warning("a webhook for %s was refused: %s", self.consumer.name, refusal.reason)
            return Reply(refusal.status, refusal.reason)

    def _store_blocking(self, message: Message) -> Reply:
        return at_once(self._store(message, awaited=False))

    async def _store(self, message: Message, *, awaited: bool) -> Reply:
        consumer = bound_consumer(self._app, self.consumer)
        if (must_confirm := consumer.confirm_commits) is None:
            must_confirm = not raises_commit_errors(consumer.begin)
        deduplication = Deduplication(by_body=not getattr(self._verifier, "unique_ids", True))

        async def transact() -> int | None:
            block: Any = consumer.begin()
            async with block if awaited else Awaited(block) as connection:
                transaction = join_async(connection) if awaited else join(connection)
                await transaction.require(consumer.store.name)
                return await self._keep(consumer, transaction, message, deduplication)
            return None

        keep_once = partial(deduplication.with_fallback, transact)

        async def keep() -> int | None:
            # Concurrent duplicates can deadlock, and some senders never retry.
            if awaited:
                return await persistently_async(keep_once, consumer.clock)
            return persistently(lambda: at_once(keep_once()))

        try:
            added, reason = await keep(), SUPPRESSED
            # If `begin` may hide a failed commit, only a duplicate proves that the row is there.
            is_doubtful = added and must_confirm
            if added == 0 and deduplication.is_denied:
                reason = NOT_COMPARED
            elif added is not None and (not is_doubtful or await keep() == 0):
                if not added:
                    _log.info("webhook %s for %s is a duplicate", message.id, consumer.name)
                return _ACCEPTED
        except Exception as error:  # noqa: BLE001 - the sender retries after any error
            reason = reason_without_sql(error)
        _log.error("webhook %s for %s was not stored: %s", message.id, consumer.name, reason)
        return Reply(503, "it could not be stored; send it again")

    async def _keep(
        self,
        consumer: Consumer,
        transaction: JoinedTransaction,
        message: Message,
        deduplication: Deduplication,
    ) -> int:
        async def keep(identified: Message) -> int:
            return await transaction.run(consumer.store.keep(_rows(consumer, identified)))

        if not deduplication.by_body or deduplication.is_denied:
            return await keep(message)
        scope = self._test_scope(consumer)
        try:
            return await keep_each_body(
                consumer, message, run=transaction.run, keep=keep, scope=scope
            )
        except Exception as error:
            # Noted inside the transaction, because `begin` may suppress the error.
            deduplication.is_denied = caused_by_setup(error)
            raise

    def _test_scope(self, consumer: Consumer) -> str:
        """Return a name for the active test harness, because other tests may use the same ids."""
        if (capture := captures.get(id(consumer.store))) is None:
            return ""
        if capture is not self._capture:
            self._capture_id = uuid4().hex
            self._capture = capture
        return self._capture_id

    @cached_property
    def _begin_is_async(self) -> bool:
        for handler in self.consumer.handlers.transactional():
            return is_async(handler)
        return not hasattr(bound_consumer(self._app, self.consumer).begin(), "__enter__")


def _storable(message: Message) -> Message:
    for name, text in (("id", message.id), ("type", message.type)):
        is_text = isinstance(text, str) and text.isprintable()
        if not (is_text and 0 < len(text.encode()) <= _MAX_NAME_BYTES):
            raise WebhookRefused(f"the event's {name} must be text of 1 to {_MAX_NAME_BYTES} bytes")
    return replace(message, topic=message.topic or message.type)


def _rows(consumer: Consumer, message: Message) -> list[Kept]:
    rows = [Addressed(inbox_route(consumer.name), message)]
    if capture := captures.get(id(consumer.store)):
        capture.received(message)
        rows = capture.redirect(rows)
    return [Kept(consumer_of(row.route) or "", row.message) for row in rows]
