"""Read a request's raw body up to a limit, in ASGI, Django and Flask."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from io import BytesIO
from typing import Any, NamedTuple

from postroom._internal.logs import get_logger

_log = get_logger(__name__)
_HEADERS = {"content-type": "text/plain; charset=utf-8", "allow": "POST"}
_BODY_START_SECONDS = 8.0
"""An ASGI server never repeats a body that middleware took. GitHub waits for ten seconds."""
_ASGI_FIX = "pass the body on; in Starlette, await request.body() before form() or stream()"
_DJANGO_FIX = "use request.body before it reads the stream or a multipart form"
_FLASK_FIX = "call request.get_data() before it uses request.data, form, values or stream"


class Reply(NamedTuple):
    """The answer to a webhook."""

    status: int
    text: str


Receive = Callable[[Mapping[str, str], bytes], Reply]


def too_large(limit: int) -> Reply:
    """Log and return the refusal of an oversized body."""
    _log.warning("a webhook was refused: its body exceeds max_body_bytes, which is %s", limit)
    return Reply(413, f"the body exceeds {limit} bytes")


def _early_refusal(method: str, headers: Mapping[str, str], limit: int) -> Reply | None:
    if method != "POST":
        return Reply(405, "a webhook is a POST")
    length = str(headers.get("content-length", ""))
    return too_large(limit) if length.isdecimal() and float(length) > limit else None


def _is_used_up(headers: Mapping[str, str], body: bytes) -> bool:
    """Return whether nothing is left of an announced body, so that no signature can match."""
    length = str(headers.get("content-length", ""))
    is_announced = float(length) > 0 if length.isdecimal() else "transfer-encoding" in headers
    return is_announced and not body


def _answer(
    accept: Receive, request: Any, read: Callable[[Any, int], bytes], limit: int, fix: str
) -> Reply:
    headers = request.headers
    if (refusal := _early_refusal(request.method, headers, limit)) is not None:
        return refusal
    body = read(request, limit)
    if _is_used_up(headers, body):
        return _body_missing(fix)
    return _explained(accept(headers, body), headers, body, fix)


def _explained(reply: Reply, headers: Mapping[str, str], body: bytes, fix: str) -> Reply:
    """Do not blame the sender's signature if a part of the body never reached the view."""
    length = str(headers.get("content-length", ""))
    is_incomplete = len(body) < float(length) if length.isdecimal() else not body
    if is_incomplete and reply.status == HTTPStatus.UNAUTHORIZED:
        return _body_missing(fix)
    return reply


def _body_missing(fix: str) -> Reply:
    problem = "the body was already read by middleware, or did not arrive in full"
    _log.error("a webhook was not stored: %s. Middleware must %s", problem, fix)
    return Reply(500, problem)


async def _read_asgi(receive: Any, limit: int) -> bytes | None:
    """Return None if the body does not start, or the request ends before it does."""
    try:
        async with asyncio.timeout(_BODY_START_SECONDS):
            event = await receive()
    except TimeoutError:
        return None
    body = bytearray()
    while event["type"] != "http.disconnect":
        body += event.get("body", b"")
        if len(body) > limit or not event.get("more_body", False):
            return bytes(body)
        event = await receive()
    return None


def _read_django(request: Any, limit: int) -> bytes:
    """Fill the cache of `request.body`, which itself would apply Django's limit and not ours."""
    request = getattr(request, "_request", request)  # inside that of Django REST framework
    if hasattr(request, "_body"):
        return bytes(request.body)
    body = _read(request, limit)
    vars(request).update(_body=body, _stream=BytesIO(body))
    return body


def _read_flask(request: Any, limit: int) -> bytes:
    """Fill the cache of `get_data`, which itself would read a chunked body without a limit."""
    if body := _read(request.stream, limit):
        request.stream = BytesIO(body)
    cached: bytes = request.get_data()
    request.stream = BytesIO(cached)
    return cached


def _read(stream: Any, limit: int) -> bytes:
    body = bytearray()
    while len(body) <= limit and (chunk := stream.read(limit + 1 - len(body))):
        body += chunk
    return bytes(body)


async def serve_asgi(
    accept: Callable[[Mapping[str, str], bytes], Awaitable[Reply]],
    limit: int,
    scope: Any,
    receive: Any,
    send: Any,
) -> None:
    """Answer one ASGI request."""
    if scope["type"] != "http":
        return
    headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
    if (reply := _early_refusal(scope["method"], headers, limit)) is None:
        body = await _read_asgi(receive, limit)
        if body is None or _is_used_up(headers, body):
            reply = _body_missing(_ASGI_FIX)
        else:
            reply = _explained(await accept(headers, body), headers, body, _ASGI_FIX)
    fields = [(name.encode(), value.encode()) for name, value in _HEADERS.items()]
    await send({"type": "http.response.start", "status": reply.status, "headers": fields})
    await send({"type": "http.response.body", "body": reply.text.encode()})


def django_view(accept: Receive, limit: int) -> Callable[..., Any]:
    """Return the view; with ATOMIC_REQUESTS, Django commits before it sends the response."""

    def view(request: Any, **_path: object) -> Any:
        from django.http import HttpResponse  # noqa: PLC0415 - an extra

        reply = _answer(accept, request, _read_django, limit, _DJANGO_FIX)
        return HttpResponse(reply.text, status=reply.status, headers=_HEADERS)

    vars(view).update(csrf_exempt=True, login_required=False)
    return view


def flask_view(accept: Receive, limit: int, name: str) -> Callable[..., Any]:
    """Return the view function; Flask needs a unique name for each."""

    def view(**_path: object) -> Any:
        import flask  # noqa: PLC0415 - an extra

        reply = _answer(accept, flask.request, _read_flask, limit, _FLASK_FIX)
        return reply.text, reply.status, _HEADERS

    view.__name__ = f"{name.replace('.', '_')}_webhook"
    return view
