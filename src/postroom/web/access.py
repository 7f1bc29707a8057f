"""Decide who may use the console: users and roles, the Host check and the CSRF check."""

import re
import secrets
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from inspect import isawaitable, iscoroutinefunction
from typing import Literal

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response

from postroom.errors import SettingsError
from postroom.web.errors import PageError

LOOPBACK = ("localhost", "127.0.0.1", "::1")
CSRF_COOKIE = "postroom_csrf"
_CSRF_TOKEN = re.compile(r"[0-9a-f]{32}")
_HOST_HEADER = re.compile(r"(?:\[([0-9a-f:.]+)\]|([\w.-]+?)\.?)(?::\d{1,5})?", re.ASCII)
_ALLOWED_HOST = re.compile(r"\*|(?:\*\.)?[\w.-]+|[0-9a-f.]*(?::[0-9a-f.]*){2,}", re.ASCII)
_MAX_NAME = 200


@dataclass(frozen=True, slots=True)
class User:
    """A person who may use the console; the audit log has their changes under `web:NAME`."""

    name: str
    role: Literal["viewer", "operator"] = "viewer"
    """A viewer sees every page; only an operator can change messages."""

    def __post_init__(self) -> None:
        """Reject a name that the audit log cannot show, and an unknown role."""
        name = self.name
        if not (isinstance(name, str) and name.strip() and name.isprintable()):
            raise SettingsError(f"a User needs a name as printable text, not {name!r:.80}")
        if len(name) > _MAX_NAME:
            raise SettingsError(f"the name of a User has at most {_MAX_NAME} characters")
        if self.role not in {"viewer", "operator"}:
            raise SettingsError(f"the role of a User is 'viewer' or 'operator', not {self.role!r}")


Authorize = Callable[[Request], User | Response | Awaitable[User | Response | None] | None]


async def authorized(authorize: Authorize, request: Request) -> User | Response:
    """Return the user, or the callback's own response; raises PageError if it refuses."""
    found = await call_hook(authorize, request)
    if isinstance(found, User | Response):
        return found
    if found is None or found is False:
        raise PageError(403, "No access", "Sign in to the application, or ask for access.")
    raise TypeError(f"authorize must return a User, a Response or None, not {type(found).__name__}")


def checked_hosts(hosts: Collection[str]) -> tuple[str, ...]:
    """Return the allowed hosts, with those of the loopback interface."""
    if isinstance(hosts, str):
        raise SettingsError(f"allowed_hosts is a list of names: write [{hosts!r}]")
    names = [str(one).lower().strip("[]") for one in hosts]
    for name in names:
        if not _ALLOWED_HOST.fullmatch(name):
            raise SettingsError(
                f"{name!r:.80} is not a host name: leave out the scheme, port and path, as in "
                "ops.example.com or *.example.com"
            )
    return (*LOOPBACK, *names)


def check_host(request: Request, allowed: Collection[str]) -> None:
    """Refuse an unknown Host header, which is how DNS rebinding reaches a private address."""
    found = _HOST_HEADER.fullmatch(request.headers.get("host", "").lower())
    name = (found[1] or found[2]) if found else ""
    if not name or not any(
        name == one or (one.startswith("*") and name.endswith(one[1:])) for one in allowed
    ):
        raise PageError(
            400,
            "Unknown host",
            f"The console does not answer to the host name {name!r:.80}.",
            "If that name is yours, add it with --allow-host, or to allowed_hosts of Console.",
        )


def csrf_token(request: Request) -> str:
    """Return the token in the browser's cookie, or a new one."""
    token = request.cookies.get(CSRF_COOKIE, "")
    return token if _CSRF_TOKEN.fullmatch(token) else secrets.token_hex(16)


def check_csrf(request: Request, submitted: str) -> None:
    """Refuse a form that another site sent.

    The origin is checked as well as the token, because other ports and subdomains can set cookies.
    """
    headers = request.headers
    origin = headers.get("origin")
    if (site := headers.get("sec-fetch-site")) is not None:
        same_origin = site == "same-origin"
    else:
        same_origin = origin is None or origin.partition("://")[2] == headers.get("host")
    if not same_origin:
        raise PageError(
            403,
            "Form refused",
            "The form came from another site, so nothing was changed.",
            "If the console is behind a proxy, let the proxy pass the Host header on unchanged.",
        )
    if not secrets.compare_digest(submitted.encode(), csrf_token(request).encode()):
        raise PageError(
            403,
            "Form refused",
            "The form's CSRF token is missing or out of date, so nothing was changed.",
            "Allow cookies for this site, load the page again, and repeat the action.",
        )


def set_cookie(request: Request, response: Response, name: str, value: str) -> None:
    """Set a session cookie; without a path, the browser limits it to the console's folder."""
    secure = request.scope.get("scheme") == "https"
    response.set_cookie(name, value, path=None, secure=secure, httponly=True, samesite="lax")


async def call_hook(hook: Callable[..., object], *arguments: object) -> object:
    """Return the result; a sync function runs in a thread, because it may block."""
    is_async = iscoroutinefunction(hook)
    result = hook(*arguments) if is_async else await run_in_threadpool(hook, *arguments)
    return await result if isawaitable(result) else result
