"""Read a request's raw body up to a limit, in ASGI, Django and Flask."""

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

_log = logging.getLogger(__name__)
_HEADERS = {"content-type": "text/plain; charset=utf-8", "allow": "POST"}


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
        body, more = bytearray(), True
        while more and len(body) <= limit:
            if (event := await receive())["type"] == "http.disconnect":
                return
            body += event.get("body", b"")
            more = event.get("more_body", False)
        reply = await accept(headers, bytes(body))
    fields = [(name.encode(), value.encode()) for name, value in _HEADERS.items()]
    await send({"type": "http.response.start", "status": reply.status, "headers": fields})
    await send({"type": "http.response.body", "body": reply.text.encode()})


def django_view(accept: Receive, limit: int) -> Callable[..., Any]:
    """Return the view; with ATOMIC_REQUESTS, Django commits before it sends the response."""

    def view(request: Any, **_path: object) -> Any:
        from django.http import HttpResponse  # noqa: PLC0415 - an extra

        reply = _early_refusal(request.method, request.headers, limit)
        status, text = reply or accept(request.headers, _read(request, limit))
        return HttpResponse(text, status=status, headers=_HEADERS)

    vars(view).update(csrf_exempt=True, login_required=False)
    return view


def flask_view(accept: Receive, limit: int, name: str) -> Callable[..., Any]:
    """Return the view function; Flask needs a unique name for each."""

    def view(**_path: object) -> Any:
        import flask  # noqa: PLC0415 - an extra

        request: Any = flask.request
        reply = _early_refusal(request.method, request.headers, limit)
        # A `before_request` function may have read the stream into Flask's cache.
        status, text = reply or accept(
            request.headers, _read(request.stream, limit) or request.get_data()
        )
        return text, status, _HEADERS

    view.__name__ = f"{name.replace('.', '_')}_webhook"
    return view
