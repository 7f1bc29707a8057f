"""Store one message for each event and endpoint, and add the consumer that posts them.

The endpoint's name is the key. So an endpoint gets its events in order, one that is slow takes one
slot, and a dead letter stops only its own endpoint. One with a `concurrency` has that many keys.
"""

import inspect
import json
import os
import random
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache, partial
from http import HTTPStatus
from importlib.util import find_spec
from typing import Any, Unpack
from weakref import WeakValueDictionary

from postroom._internal.cache import BoundedCache
from postroom._internal.endpoint import Endpoint
from postroom._internal.logs import warn_once
from postroom._internal.patterns import matches_glob
from postroom._internal.user_input import suggestion
from postroom.app.host import Host, require_sync_put
from postroom.codecs.encoding import encode_to
from postroom.codecs.serializers import codec_of, models_in
from postroom.codecs.stable_content import with_sorted_sets
from postroom.consumer import AsyncCallContext
from postroom.consumer.options import ConsumerArguments
from postroom.errors import InvalidMessage, SettingsError
from postroom.message import SENSITIVE, Codec, Message, is_sensitive
from postroom.message.derived_ids import follow_up_id, requested_ids
from postroom.policies.retry import RetryPolicy
from postroom.policies.route import local_type
from postroom.webhooks.addresses import AddressGuard, Resolver, resolve
from postroom.webhooks.errors import EndpointGone, WebhookFailed
from postroom.webhooks.retries import RetriesEndedError, failure_of
from postroom.webhooks.signatures import StandardWebhooks

Recipients = str | Endpoint | Iterable[str | Endpoint] | None
Lookup = Callable[[str], Endpoint | Awaitable[Endpoint | None] | None]
_HEADERS = {
    "content-type": "application/json",
    "user-agent": "postroom",
    "accept-encoding": "identity",
}
_MAX_LOOKUPS = 4
"""A sync lookup may open a database connection in its thread."""


class WebhookSender:
    """Posts a signed webhook if and only if the caller's transaction commits, at least once.

        webhooks = WebhookSender(app)
        webhooks.send(session, OrderPlaced("42", 990))

    It adds the consumer `name` to the application, with the given `options`.

    An endpoint must read the whole body: if it answers early and then resets the connection or
    never reads, the webhook is retried. Its certificate is always verified against its host name.

    The first 200 bytes of a response's body are kept. `Retry-After` can lengthen the retry period
    to at most twice its usual length. If a reused connection fails before the response, the request
    is repeated at once on a new one.
    """

    def __init__(
        self,
        app: Host,
        *,
        lookup: Lookup | None = None,
        allow_private: bool | Collection[str] = False,
        name: str = "webhooks",
        proxy: str | None = None,
        resolver: Resolver = resolve,
        transport: Callable[[], Any] | None = None,
        **options: Unpack[ConsumerArguments],
    ) -> None:
        """Send to the endpoints of the settings, and to those that `lookup` returns by name.

        The latter must have public addresses, or ones in the networks of `allow_private`.
        `proxy` is the URL of an HTTP proxy for all requests. `transport` replaces the sender's own
        connections: it returns a new async transport of httpx for each request.

        For an endpoint from `lookup`, the proxy gets the IP address that the sender has checked.
        For an endpoint from the settings, or with `allow_private=True`, it gets the host name,
        unless you pass a `resolver`. With a `transport`, each request has a new connection, and the
        host's addresses are tried in turn.
        """
        if find_spec("httpx") is None:
            raise SettingsError(
                "WebhookSender needs httpx: install the extra `webhooks` of postroom"
            )
        for argument, function in (("lookup", lookup), ("transport", transport)):
            if function is not None and not callable(function):
                raise SettingsError(f"{argument} must be a function")
        if proxy is not None and transport is not None:
            raise SettingsError("a transport makes its own connections: leave out it or `proxy`")
        from postroom.webhooks.request import Client  # noqa: PLC0415 - httpx is an extra

        self._client = Client(proxy=proxy, transport=transport)
        self._app = app
        self._lookup = lookup
        self._lookups = threading.Semaphore(_MAX_LOOKUPS)
        self._lookup_locks = WeakValueDictionary[str, threading.Lock]()
        self._guard = AddressGuard(allow_private, resolver)
        self._trusts_lookup = allow_private is True
        self._resolver = _left_to_proxy if proxy and resolver is resolve else resolver
        self._last_key_numbers = BoundedCache[str, int]()
        """By endpoint. An evicted one continues at a random key."""
        self._type = local_type(name, "webhook")
        defaults: ConsumerArguments = {
            "concurrency": 200,
            "timeout": "20s",
            "retry": RetryPolicy.lasting("3d"),
        }
        options["errors"] = {
            EndpointGone: "dead",
            RetriesEndedError: "dead",
            **options.get("errors", {}),
        }
        options["broker"] = None
        self.consumer = app.consumer(name, **(defaults | options))
        """Posts the stored webhooks."""
        self.consumer.on(self._type, transaction=False)(self._request_to_endpoint)

    def send(
        self,
        session: object,
        event: object,
        *,
        to: Recipients = None,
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
        to: Recipients = None,
        type: str | None = None,  # noqa: A002 - as in `put`
    ) -> Sequence[Message]:
        """Return a message for each endpoint, for any `put`; its id is the `webhook-id`.

        `to` has the endpoints or their names; by default, those of the settings. Each gets only
        the events that match its `types`. A dict needs a `type`.
        """
        if isinstance(event, bytes | Message):
            raise InvalidMessage("a webhook takes an event or a dict, which it encodes as JSON")
        encoded = encode_to(event, {"type": type}, str, choose_codec=_codec_for_webhooks)
        if "json" not in encoded.content_type or not encoded.payload:
            raise InvalidMessage(f"a webhook is JSON, but {encoded.type} is not; send a dict")
        fields = {"type": encoded.type, "timestamp": self.consumer.clock.now().isoformat()}
        body = json.dumps(fields).encode()[:-1] + b', "data": ' + encoded.payload + b"}"
        ids = requested_ids()
        content = with_sorted_sets(encoded.payload, event) if ids and ids.by_content else b""
        return [
            self._message(name, concurrency, encoded, body, content)
            for name, concurrency in self._recipients(encoded.type, to).items()
        ]

    def _message(
        self, name: str, concurrency: int, event: Message, body: bytes, content: bytes
    ) -> Message:
        key = name
        headers = {"event": event.type}
        if is_sensitive(event):
            headers[SENSITIVE] = "true"
        if concurrency > 1:
            # Without any key, an endpoint that hangs would take every slot of the consumer.
            # The random start spreads the webhooks of short-lived processes.
            last = self._last_key_numbers.get(name) or random.randrange(concurrency)  # noqa: S311
            number = self._last_key_numbers[name] = last % concurrency + 1
            key = f"{name}#{number}"
            headers["endpoint"] = name
        message_id = follow_up_id((self._type, name, event.type, event.key), content)
        return Message(id=message_id, type=self._type, key=key, payload=body, headers=headers)

    def _recipients(self, kind: str, to: Recipients) -> dict[str, int]:
        """Return the concurrency of each recipient, by name."""
        known = {endpoint.name: endpoint for endpoint in self._app.settings.webhooks}
        if not known and (to is None or self._lookup is None):
            raise InvalidMessage(
                "the settings have no webhook endpoints: add [[webhooks]], or give the sender a "
                "`lookup` and name the endpoints in `to`"
            )
        if to is None:
            to = known
        recipients = {}
        for given in to if isinstance(to, Iterable) and not isinstance(to, str) else [to]:
            name = given.name if isinstance(given, Endpoint) else given
            if not (name and isinstance(name, str)):
                raise InvalidMessage("`to` takes endpoints, or their names as strings")
            if name not in known and self._lookup is None:
                raise InvalidMessage(f"no endpoint is called {name!r}; {suggestion(name, known)}")
            described = [each for each in (known.get(name), given) if isinstance(each, Endpoint)]
            if all(matches_glob(endpoint.types, kind) for endpoint in described):
                recipients[name] = described[0].concurrency if described else 1
        return recipients

    async def _request_to_endpoint(self, message: Message, context: AsyncCallContext) -> None:
        name = message.headers.get("endpoint") or message.key or ""
        kind = message.headers.get("event", "")
        # The settings' `types` were applied by the put, whose release may be newer.
        configured = next((each for each in self._app.settings.webhooks if each.name == name), None)
        endpoint = configured or await self._look_up(name, context)
        trusted = configured is not None or self._trusts_lookup
        if configured is None and not matches_glob(endpoint.types, kind):
            context.note(f"not sent: the types of {name} do not include {kind}")
            return
        if endpoint.concurrency > 1 and message.key == name:
            warn_once(
                f"consumer {self.consumer.name}",
                "webhooks that were put without their endpoint's concurrency go one at a time",
                "for an endpoint of `lookup`, pass the Endpoint in `to` instead of its name",
            )
        if not (secret := endpoint.secret or os.environ.get(endpoint.secret_env or "")):
            raise WebhookFailed(f"the variable {endpoint.secret_env} with its secret is not set")
        response = await self._client.post(
            endpoint.url,
            _HEADERS | StandardWebhooks(secret).sign(message.id, message.payload),
            message.payload,
            resolve=partial(context.run_sync, self._resolver if trusted else self._guard.addresses),
            trusted=trusted,
        )
        is_accepted = HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES
        if is_accepted or is_sensitive(message):  # whose error is shown without its text
            context.note(f"HTTP {response.status} from {name} for {kind}")
        if not is_accepted:
            put_at = datetime.fromisoformat(json.loads(message.payload)["timestamp"])
            age = self.consumer.clock.now() - put_at
            raise failure_of(response, self.consumer.retry, attempt=context.attempt or 1, age=age)

    async def _look_up(self, name: str, context: AsyncCallContext) -> Endpoint:
        lock = self._lookup_locks.setdefault(name, threading.Lock())

        def look_up() -> object:
            # The lock keeps one endpoint's slow lookups from taking every turn.
            with lock, self._lookups:
                return self._lookup and self._lookup(name)

        endpoint = await context.run_sync(look_up)
        if inspect.isawaitable(endpoint):
            endpoint = await endpoint
        if not isinstance(endpoint, Endpoint):
            raise WebhookFailed("neither the settings nor `lookup` gave an Endpoint for its key")
        return endpoint


@cache
def _codec_for_webhooks(cls: Any) -> Codec | None:
    """No webhook is read back, so a pydantic model is sent as its own JSON."""
    codec = codec_of(cls)
    with suppress(NameError, TypeError):  # the default encoding explains those
        if codec is None and models_in(cls):
            return Codec()
    return codec


def _left_to_proxy(host: str) -> list[str]:
    """A proxy's rules usually list names, and its clients may have no DNS."""
    return [host]
