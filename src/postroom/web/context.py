"""What a page knows about its request: the user, the outbox, the parameters, and how to link."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from urllib.parse import parse_qsl, urlencode

from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from postroom._internal.redact import redacted
from postroom.checks.finding import Finding
from postroom.errors import InvalidOperation
from postroom.operations import Operations, Selection
from postroom.operations.selection import UNSTORABLE, in_route
from postroom.operations.times import parse_time
from postroom.web.access import User
from postroom.web.errors import PageError
from postroom.web.rendering import HEADERS, html
from postroom.web.targets import Target, TargetCache

RedactError = Callable[[str, User], str]

PAGE_SIZE = 50
_FILTERS = ("key", "type", "route", "state", "correlation", "cause", "since", "until")
_PAGE_NUMBER = re.compile(r"[1-9]\d{0,3}", re.ASCII)
_MAX_PAGE = 2000
"""A list reads the places of all items before its page."""
_MAX_FORM = 4 * 1024 * 1024
_MAX_FIELDS = 20
_YEARS = range(1970, 9999)


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """One authorized request."""

    page: str
    """The last segment of its path; empty for the overview."""
    query: QueryParams
    user: User
    csrf: str
    targets: TargetCache
    posted: bool
    form: Mapping[str, str] = field(default_factory=dict)
    redact_error: RedactError | None = None

    @property
    def can_act(self) -> bool:
        """Whether the user may change messages."""
        return self.user.role == "operator"

    @property
    def outbox(self) -> str | None:
        """The chosen one of many outboxes."""
        return None if self.targets.names is None else self.query.get("outbox") or None

    async def target(self) -> Target:
        """Return the outbox that the request is about."""
        return await self.targets.get(self.outbox)

    def operations(self, target: Target) -> Operations:
        """Return operations that change no broker while reading, unless the request is a POST."""
        return Operations(target.postroom, passive=not self.posted)

    def require_operator(self) -> None:
        """Raise PageError for a viewer."""
        if not self.can_act:
            raise PageError(403, "Read-only access", "Only an operator can change messages.")

    def error_text(self, error: str | None) -> str:
        """Return a message's error as this user may see it."""
        text = redacted(error or "")
        return self.redact_error(text, self.user) if text and self.redact_error else text

    def problem_of(self, finding: Finding) -> str:
        """Return the finding's problem, with the error that it quotes as this user may see it."""
        return finding.problem.removesuffix(finding.quoted) + self.error_text(finding.quoted)

    def quoting_error(self, sentence: str, lead_in: str) -> str:
        """Apply `error_text` to what follows the pattern `lead_in`, if the sentence has that."""
        end = match.end() if (match := re.search(lead_in, sentence)) else len(sentence)
        return redacted(sentence[:end]) + self.error_text(sentence[end:])

    # Parameters

    def text(self, name: str) -> str | None:
        """Return a parameter; None if it is missing or empty."""
        value = self.query.get(name) or None
        if value is not None and UNSTORABLE.search(value):
            raise InvalidOperation(f"{name} has a NUL, which no message has")
        return value

    def time(self, name: str) -> datetime | None:
        """Return a parameter that is a date, or a duration before now."""
        if (value := self.text(name)) is None:
            return None
        if (found := parse_time(value, name)).year not in _YEARS:
            raise InvalidOperation(f"{name} must be between 1970 and 9998")
        return found

    def selection(self) -> Selection:
        """Return the filters of a list."""
        selection = Selection(
            type=self.text("type"),
            key=self.text("key"),
            since=self.time("since"),
            until=self.time("until"),
        )
        return in_route(selection, self.text("route"))

    @property
    def filtered(self) -> bool:
        """Whether the list has any filter."""
        return any(self.query.get(name) for name in _FILTERS)

    @property
    def page_number(self) -> int:
        """The page of a list, from 1."""
        given = self.text("page") or "1"
        if not _PAGE_NUMBER.fullmatch(given) or int(given) > _MAX_PAGE:
            problem = f"page must be a number from 1 to {_MAX_PAGE}"
            raise InvalidOperation(problem, fix="Use a filter to reach further items.")
        return int(given)

    @property
    def offset(self) -> int:
        """The number of items before this page."""
        return (self.page_number - 1) * PAGE_SIZE

    # Links. They are relative, so they work under any mount path and behind any proxy.

    def url(self, page: str, /, **parameters: object) -> str:
        """Return the link to a page of the same outbox."""
        given = {"outbox": self.outbox, **parameters}
        return _link(page, [(name, str(value)) for name, value in given.items() if value])

    def same_filters(self, other: str | None = None, /, **changes: object) -> str:
        """Return the link to the start of this or another page, with these parameters replaced."""
        dropped = {"page", "cursor", "token", *changes}
        kept = [one for one in self.query.multi_items() if one[1] and one[0] not in dropped]
        added = [(name, str(value)) for name, value in changes.items() if value]
        return _link(self.page if other is None else other, [*kept, *added])

    @property
    def own_url(self) -> str:
        """The link to this view."""
        return _link(self.page, self.query.multi_items())

    def pick(self, route: str, message_id: str) -> str:
        """Return the value of the parameter `pick` that selects one message of one route."""
        return urlencode([(route, message_id)], safe=":", errors="backslashreplace")

    @property
    def picks(self) -> Sequence[tuple[str, str]]:
        """The routes and ids that `pick` selects."""
        picks = [parse_qsl(one) for one in self.query.getlist("pick")]
        if any(len(one) != 1 or UNSTORABLE.search("".join(one[0])) for one in picks):
            raise InvalidOperation("pick must have the form ROUTE=ID")
        return [one[0] for one in picks]

    # Responses

    def render(self, template: str, /, *, status: int = 200, **values: object) -> Response:
        """Return a page; its template has this object as `request`."""
        return html(template, {"request": self, **values}, status=status)

    def redirect(self, page: str, /, **parameters: object) -> Response:
        """Send the browser to another page."""
        return RedirectResponse(self.url(page, **parameters), 303, HEADERS)

    def trimmed(self) -> Response | None:
        """Repeat a query that found nothing, if its values have spaces around them.

        The exact values come first, because a key may end in a space.
        """
        given = self.query.multi_items()
        trimmed = [(name, value.strip()) for name, value in given]
        if self.posted or trimmed == given:
            return None
        return RedirectResponse(_link(self.page, trimmed), 303, HEADERS)


async def read_form(request: Request) -> Mapping[str, str]:
    """Return the fields of a URL-encoded form."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > _MAX_FORM:
            raise PageError(413, "Form refused", "The form is too large.")
    try:
        return dict(parse_qsl(body.decode(errors="replace"), max_num_fields=_MAX_FIELDS))
    except ValueError:
        raise PageError(400, "Form refused", "The form has too many fields.") from None


def _link(page: str, parameters: Sequence[tuple[str, str]]) -> str:
    query = urlencode(parameters, safe=":", errors="backslashreplace")
    return f"./{page}?{query}" if query else f"./{page}"
