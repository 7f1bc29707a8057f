"""Record the calls of e-mail, HTTP and Celery clients. The calls still happen."""

import re
from collections.abc import Mapping
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from postroom.testing.effects.recorder import (
    Kind,
    Scope,
    called_from,
    current_scope,
    record,
    scoped,
    surround,
)

Block = AbstractContextManager[None]
_OWN_CALLERS = (
    "postroom.brokers.",
    "postroom.codecs.custom",
    "postroom.integrations.celery.recording",
)
_KEY_HEADER = re.compile("idempoten|^webhook-id$|^paypal-request-id$", re.IGNORECASE)
_APP_TRANSPORT = re.compile("ASGI|WSGI|TestClient")


def patch_clients(undo: ExitStack) -> None:
    """Patch the installed clients until `undo` closes."""
    surround(undo, "smtplib:SMTP.sendmail", _smtp)
    surround(undo, "django.core.mail:EmailMessage.send", _django_message)
    surround(undo, "django.core.mail.backends.locmem:EmailBackend.send_messages", _django_backend)
    surround(undo, "http.client:HTTPConnection.endheaders", _http_client)
    # Above the adapters and transports, which tests replace.
    surround(undo, "requests:Session.send", _requests)
    surround(undo, "requests_mock:Adapter.send", _requests)  # it replaces Session.send
    for package in ("httpx", "httpx2"):
        surround(undo, f"{package}:Client._send_single_request", _httpx)
        surround(undo, f"{package}:AsyncClient._send_single_request", _httpx)
    surround(undo, "aiohttp:ClientSession._request", _aiohttp)
    surround(undo, "werkzeug.test:Client.open", _test_client)
    surround(undo, "celery:Celery.send_task", _named_task)
    for sender in ("app.task:Task", "canvas:_chain", "canvas:group", "canvas:chord"):
        surround(undo, f"celery.{sender}.apply_async", _task)
    surround(undo, "celery.app.task:Task.apply", _eager_task)


def sending(kind: Kind, description: str, key: str | None = None) -> Block:
    """Record the call, unless Postroom or an already recorded call makes it."""
    scope = current_scope.get()
    if not scope.in_client and not called_from(*_OWN_CALLERS):
        record(kind, description, key=key)
    return scoped(replace(scope, in_client=True))


def _mail(recipients: Any) -> Block:
    names = recipients if isinstance(recipients, list | tuple) else [recipients]
    return sending("e-mail", f"e-mail to {', '.join(map(str, names))}") if names else nullcontext()


def _smtp(_client: object, from_addr: str, to_addrs: object, *_: object, **__: object) -> Block:  # noqa: ARG001 - may be a keyword
    return _mail(to_addrs)


def _django_message(message: Any, *_: object, **__: object) -> Block:
    return _mail(message.recipients())


def _django_backend(_backend: object, messages: Any) -> Block:
    if not isinstance(messages, list | tuple):  # reading an iterator would empty it
        return _mail("several recipients")
    return _mail([address for message in messages for address in message.recipients()])


def _test_client(*_: object, **__: object) -> Block:
    """The application does not run in its caller's transaction."""
    return scoped(Scope())


def _http(method: str, url: object, headers: Mapping[str, object]) -> Block:
    parts, method = urlsplit(str(url)), method.upper()
    if parts.hostname == "testserver" or called_from("aiohttp.test_utils"):
        return _test_client()
    if method in {"GET", "HEAD", "OPTIONS"}:
        return nullcontext()
    keys = (
        str(value) for name, value in headers.items() if value and _KEY_HEADER.search(str(name))
    )
    key = next(keys, parts.query if method in {"PUT", "DELETE"} else None)
    # The user name and the query may hold credentials.
    return sending("http", f"{method} {parts.netloc.rpartition('@')[2]}{parts.path}", key)


def _http_client(connection: Any, *_: object, **__: object) -> Block:
    if not connection._buffer:
        return nullcontext()
    request, *lines = (line.decode("latin-1") for line in connection._buffer)
    method, path, *_version = request.split()
    headers = dict(line.partition(": ")[::2] for line in lines)
    host = f"//{headers.get('Host', connection.host)}" if path.startswith("/") else ""
    return _http(method, host + path, headers)


def _requests(_session: object, request: Any, **_: object) -> Block:
    return _http(request.method, request.url, request.headers)


def _httpx(client: Any, request: Any) -> Block:
    transport = client._transport_for_url(request.url)
    if any(_APP_TRANSPORT.search(base.__name__) for base in type(transport).__mro__):
        return _test_client()
    return _http(request.method, request.url, request.headers)


def _aiohttp(session: Any, method: str, str_or_url: object, **options: Any) -> Block:
    headers = {**session.headers, **dict(options.get("headers") or {})}
    return _http(method, session._build_url(str_or_url), headers)


def _task(task: Any, /, *_: object, **__: object) -> Block:
    return sending("task", f"task {task.name}")


def _named_task(_app: object, name: str, *_: object, **__: object) -> Block:
    return sending("task", f"task {name}")


def _eager_task(*_: object, **__: object) -> Block:
    """In production, a task that was sent runs in a worker, outside its sender's transaction."""
    return scoped(Scope(in_eager_task=True)) if current_scope.get().in_client else nullcontext()
