"""Render templates and serve assets, with the headers that confine them."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import cache
from hashlib import sha256
from importlib.resources import files

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.responses import HTMLResponse, Response

from postroom._internal.clock import span
from postroom._internal.redact import redacted
from postroom._internal.store_clock import store_now
from postroom.desk.running_rows import shown_state
from postroom.operations.notices import first_line, has_outage
from postroom.policies.route import type_title
from postroom.store import consumer_of, inbox_route

HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    # With `no-referrer`, browsers would send `Origin: null` with our own forms.
    "referrer-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}
ASSETS = {
    "console.css": "text/css",
    "console.js": "text/javascript",
    "icon.svg": "image/svg+xml",
}
_INVISIBLE = re.compile(
    "[\0-\b\v-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff](?<!\r(?=\n))"
)
"""Control characters, those that reorder the text around them, and what UTF-8 cannot encode."""


def html(template: str, values: Mapping[str, object], *, status: int = 200) -> Response:
    """Return a page; every value is escaped."""
    return HTMLResponse(_environment().get_template(template).render(values), status, HEADERS)


def asset(name: str) -> Response:
    """Return one of `ASSETS`; browsers may keep it, because its URL has its version."""
    headers = HEADERS | {"cache-control": "max-age=31536000, immutable"}
    return Response(_content(name), headers=headers, media_type=ASSETS[name])


def seconds(value: float) -> str:
    """Format a duration such as `1m30s`."""
    return span(timedelta(seconds=value))


def duration(value: float | None) -> str:
    """Format how long a handler ran, such as `12 ms` or `4.2 s`."""
    if value is None:
        return "\N{EN DASH}"
    if value < 1:
        return f"{number(1000 * value)} ms"
    return f"{number(value)} s" if value < 60 else seconds(value)  # noqa: PLR2004


def number(value: float) -> str:
    """Format a count or a rate, such as `12,345` or `0.4`."""
    return f"{value:,.1f}".removesuffix(".0") if value < 100 else f"{value:,.0f}"  # noqa: PLR2004


@cache
def _content(name: str) -> bytes:
    return files(__package__).joinpath("static", name).read_bytes()


@cache
def _asset_url(name: str) -> str:
    return f"static/{name}?v={sha256(_content(name)).hexdigest()[:10]}"


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader(__package__),
        autoescape=True,
        undefined=StrictUndefined,
        finalize=_visible,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.globals["asset"] = _asset_url
    environment.filters |= {
        "number": number,
        "seconds": seconds,
        "duration": duration,
        "state": shown_state,
        "counted": _counted,
        "utc": _utc,
        "relative": _relative,
        "first_line": first_line,
        "has_outage": has_outage,
        "redacted": redacted,
        "consumer": consumer_of,
        "inbox_route": inbox_route,
        "sentence": _sentence,
        "type_title": type_title,
    }
    return environment


def _visible(value: object) -> object:
    if isinstance(value, str) and not hasattr(value, "__html__") and not value.isprintable():
        return _INVISIBLE.sub(lambda found: ascii(found[0])[1:-1], value)
    return "" if value is None else value


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _sentence(text: str) -> str:
    """Capitalize the first word, unless it is a URL or another name."""
    return text[:1].upper() + text[1:] if text.partition(" ")[0].rstrip(":,").isalpha() else text


def _utc(moment: datetime) -> str:
    return f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%S}"


def _relative(moment: datetime) -> str:
    age = store_now() - moment
    return f"in {span(-age)}" if age < -timedelta(seconds=1) else f"{span(age)} ago"
