"""Answer HTTP requests for health and metrics.

Anyone may reach a mount, so it gives no reasons: they quote errors, keys and hosts.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from postroom._internal.asgi_paths import path_below_mount
from postroom._internal.logs import get_logger
from postroom.connections.failures.redaction import redact_error
from postroom.errors import SettingsError
from postroom.integrations.asgi.service import Service
from postroom.observe.probe_server import Response, json_response

_PATHS = ("/health", "/ready", "/live", "/metrics")
_TEXT = "text/plain; version=0.0.4; charset=utf-8"
_NOT_RUNNING = (
    "the lifespan is not running: pass it to the outermost application, and use a test client "
    "in a `with` block"
)
_log = get_logger(__name__)


async def respond(
    service: Service | None,
    scope: Mapping[str, Any],
    send: Callable[[dict[str, Any]], Awaitable[None]],
    *,
    metrics: bool,
) -> None:
    """Send the response to one request; `service` is None outside the lifespan."""
    headers = {"cache-control": "no-store"}
    if (path := f"/{path_below_mount(scope)}") not in _PATHS:
        response = json_response(404, {"pages": _PATHS})
    elif path == "/metrics" and not metrics:
        response = json_response(404, {"error": "to serve metrics, pass metrics=True to Lifespan"})
    elif scope["method"] not in {"GET", "HEAD"}:
        headers["allow"] = "GET, HEAD"
        response = json_response(405, {"error": "use GET or HEAD"})
    elif service is None:
        response = json_response(503, {"error": _NOT_RUNNING})
    else:
        # Some test clients run the lifespan and the requests on different event loops.
        answer = asyncio.run_coroutine_threadsafe(_answer(service, path), service.loop)
        response = await asyncio.wrap_future(answer)
    headers |= {"content-type": response.content_type, "content-length": str(len(response.body))}
    encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": response.status, "headers": encoded})
    body = b"" if scope["method"] == "HEAD" else response.body
    await send({"type": "http.response.body", "body": body})


async def _answer(service: Service, path: str) -> Response:
    try:
        if path == "/metrics":
            return Response(200, _TEXT, await service.monitor.metrics())
        if path == "/health":
            health = await service.health()
            return json_response(health.http_status, {"status": health.status})
    except SettingsError as error:  # prometheus-client is missing
        return json_response(501, {"error": error.reason})
    except Exception as error:  # noqa: BLE001 - the application's own collectors run in /metrics
        _log.error("%s failed", path, exc_info=redact_error(error))
        return json_response(500, {"error": "see the log"})
    report = service.report()
    passed = report.ready if path == "/ready" else report.live
    return json_response(200 if passed else 503, {"ready": report.ready, "live": report.live})
