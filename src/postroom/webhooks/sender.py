"""Store one message for each event and endpoint, and add the consumer that posts them.

The endpoint's name is the key. So an endpoint gets its events in order, one that is slow takes one
slot, and a dead letter stops only its own endpoint.
"""

import inspect
import json
import os
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from fnmatch import fnmatchcase
from functools import partial
from http import HTTPStatus
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Unpack

from postroom._internal.endpoint import Endpoint
from postroom._internal.host import Host, require_sync_put
from postroom.codecs import encode
from postroom.consumer import AsyncCallContext
from postroom.consumer.options import ConsumerArguments
from postroom.errors import InvalidMessage, SettingsError
from postroom.message import Message
from postroom.retry import RetryAfter, RetryPolicy
from postroom.route import local_type
from postroom.settings import suggestion
from postroom.webhooks.addresses import AddressGuard, Resolver, resolve
from postroom.webhooks.errors import EndpointGone, WebhookFailed
from postroom.webhooks.signatures import StandardWebhooks

if TYPE_CHECKING:
    from postroom.webhooks.request import Response

Lookup = Callable[[str], Endpoint | Awaitable[Endpoint | None] | None]
_HEADERS = {
    "content-type": "application/json",
    "user-agent": "postroom",
    "accept-encoding": "identity",
}
_MAX_RETRY_AFTER = timedelta(days=1)
_MAX_LOOKUPS = 4
"""A sync lookup may open a database connection in its thread."""


class WebhookSender:
    """Posts a signed webhook if and only if the caller's transaction commits, at least once.

        webhooks = WebhookSender(app)
        webhooks.send(session, OrderPlaced("42", 990))

    It adds the consumer `name` to the application, with the given `options`.
    """

    def __init__(
        self,
        app: Host,
        *,
        lookup: Lookup | None = None,
        allow_private: bool | Collection[str] = False,
        name: str = "webhooks",
        resolver: Resolver = resolve,
        transport: Callable[[], Any] | None = None,
        **options: Unpack[ConsumerArguments],
    ) -> None:
        """Send to the endpoints of the settings, and to those that `lookup` returns by name.

        The latter must have public addresses, or ones in the networks of `allow_private`.
        `transport` returns a new async transport of httpx for each request.
        """
        if find_spec("httpx") is None:
            raise SettingsError(
                "WebhookSender needs httpx: install the extra `webhooks` of postroom"
            )
        for argument, function in (("lookup", lookup), ("transport", transport)):
            if function is not None and not callable(function):
                raise SettingsError(f"{argument} must be a function")
        self._app = app
        self._lookup = lookup
        self._lookups = threading.Semaphore(_MAX_LOOKUPS)
        self._guard = AddressGuard(allow_private, resolver)
        self._resolver = resolver
        self._transport = transport
        self._type = local_type(name, "webhook")
        defaults: ConsumerArguments = {
            "concurrency": 200,
            "timeout": "20s",
            "retry": RetryPolicy.lasting("3d"),
            "on_dead": "park",
        }
        options["errors"] = {EndpointGone: "dead", **options.get("errors", {})}
        options["broker"] = None
        self.consumer = app.consumer(name, **(defaults | options))
        """Posts the stored webhooks."""
        self.consumer.on(self._type, transaction=False)(self._request_to_endpoint)

    def send(
        self,
        session: object,
        event: object,
        *,
        to: str | Iterable[str] | None = None,
        type: str | None = None,  # noqa: A002 - as in `put`
    ) -> Sequence[Message]:
        """Put the event's `messages` into the transaction of a session or sync connection."""
        require_sync_put(session, "*webhooks.messages(event)")
        messages = self.messages(event, to=to, type=type)
        self._app.put(session, *messages)
        return messages

    def messages(
        self,
        event: object,
        *,
        to: str | Iterable[str] | None = None,
        type: str | None = None,  # noqa: A002 - as in `put`
    ) -> Sequence[Message]:
        """Return a message for each endpoint, for any `put`; its id is the `webhook-id`.

        `to` has the endpoints' names; by default, those of the settings whose `types` match. A dict
        needs a `type`.
        """
        if isinstance(event, bytes | Message):
            raise InvalidMessage("a webhook takes an event or a dict, which it encodes as JSON")
        encoded = encode(event, type=type)
        fields = {"type": encoded.type, "timestamp": datetime.now(UTC).isoformat()}
        body = json.dumps(fields).encode()[:-1] + b', "data": ' + encoded.payload + b"}"
        return [
            Message(type=self._type, key=name, payload=body, headers={"event": encoded.type})
            for name in self._recipients(encoded.type, to)
        ]

    def _recipients(self, kind: str, to: str | Iterable[str] | None) -> Iterable[str]:
        known = {endpoint.name: endpoint.types for endpoint in self._app.settings.webhooks}
        if not known and (to is None or self._lookup is None):
            raise InvalidMessage(
                "the settings have no webhook endpoints: add [[webhooks]], or give the sender a "
                "`lookup` and name the endpoints in `to`"
            )
        if to is None:
            return [name for name in known if any(map(partial(fnmatchcase, kind), known[name]))]
        names = dict.fromkeys(to if isinstance(to, Iterable) and not isinstance(to, str) else [to])
        for name in names:
            if not (name and isinstance(name, str)):
                raise InvalidMessage("`to` takes the names of endpoints, as strings")
            if name not in known and self._lookup is None:
                raise InvalidMessage(f"no endpoint is called {name!r}; {suggestion(name, known)}")
        return names

    async def _request_to_endpoint(self, message: Message, context: AsyncCallContext) -> None:
        from postroom.webhooks.request import post  # noqa: PLC0415 - httpx is an extra

        endpoint, resolver = await context.run_sync(self._find, message.key or "")
        if inspect.isawaitable(endpoint):
            endpoint = await endpoint
        if not isinstance(endpoint, Endpoint):
            raise WebhookFailed("neither the settings nor `lookup` gave an Endpoint for its key")
        if not (secret := endpoint.secret or os.environ.get(endpoint.secret_env or "")):
            raise WebhookFailed(f"the variable {endpoint.secret_env} with its secret is not set")
        response = await post(
            endpoint.url,
            _HEADERS | StandardWebhooks(secret).sign(message.id, message.payload),
            message.payload,
            resolve=partial(context.run_sync, resolver),
            transport=self._transport,
        )
        if not HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES:
            raise self._failure(response, context.attempt or 1)
        context.note(
            f"HTTP {response.status} from {message.key} for {message.headers.get('event')}"
        )

    def _find(self, name: str) -> tuple[object, Resolver]:
        """Return the endpoint and its resolver; only those of the settings are trusted."""
        for endpoint in self._app.settings.webhooks:
            if endpoint.name == name:
                return endpoint, self._resolver
        with self._lookups:
            return self._lookup and self._lookup(name), self._guard.addresses

    def _failure(self, response: "Response", attempt: int) -> Exception:
        # The excerpt has its own line, so that dead letters are grouped by status.
        reason = f"HTTP {response.status}\n{response.excerpt}".strip()
        if response.status == HTTPStatus.GONE:
            return EndpointGone(reason)
        # Never sooner than the backoff, or short delays would use up the attempts in minutes.
        delay = self.consumer.retry.backoff.delay(attempt)
        with suppress(ValueError, OverflowError):
            delay = max(delay, min(RetryAfter(response.retry_after).delay, _MAX_RETRY_AFTER))
        return RetryAfter(delay, reason)
