"""One message: where it is, why it waits, its timeline and its content."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from starlette.responses import Response

from postroom._internal.logs import get_logger
from postroom._internal.sensitive_errors import hide_text
from postroom.broker import HasDeadLetters
from postroom.connections.failures.redaction import redact_error
from postroom.errors import MessageNotFound
from postroom.message import Entry, Message, State, is_sensitive
from postroom.operations import Search, Timeline
from postroom.operations.decoded import PayloadDecoder
from postroom.operations.passive import can_browse
from postroom.operations.payloads import HIDDEN
from postroom.web.access import User, call_hook
from postroom.web.context import Context
from postroom.web.errors import page_error
from postroom.web.targets import Target

Redact = Callable[[Message, User], Message | str | Awaitable[Message | str]]

_MAX_SHOWN = 200_000
"""Characters of a payload."""
_MAX_HELD = 20
_log = get_logger("postroom.web")


@dataclass(frozen=True, slots=True, kw_only=True)
class Content:
    """The payload and headers as the user may see them."""

    payload: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    note: str | None = None


async def message(redact: Redact | None, context: Context) -> Response:
    """Show the message with the id in the URL."""
    if (message_id := context.text("id")) is None:
        return context.redirect("search")
    target = await context.target()
    try:
        timeline = await context.operations(target).timeline(
            message_id, *target.consumers, quick=context.text("complete") is None
        )
    except MessageNotFound as error:
        if trimmed := context.trimmed():
            return trimmed
        unread = not context.posted and any(
            isinstance(one, HasDeadLetters) and not can_browse(one)
            for one in target.postroom.brokers.values()
        )
        shown = page_error(error)
        shown.lines = [
            context.quoting_error(line, "its last record: .*?: ") for line in shown.lines
        ]
        return context.render("missing.html", error=shown, unread=unread, status=404)
    found = timeline.message
    decoder = PayloadDecoder(target.consumers)
    held = await _held_behind(context, target, timeline)
    return context.render(
        "message.html",
        timeline=timeline,
        errors=_errors(timeline),
        held=held[:_MAX_HELD],
        more_held=len(held) > _MAX_HELD,
        content=None if found is None else await _content(found, context.user, redact, decoder),
    )


def _errors(timeline: Timeline) -> Mapping[str | None, str]:
    """Return the latest error of each route; that of a row is the most complete."""
    recorded = {one.route: one.error for one in timeline.steps if one.error}
    return recorded | {one.route: one.error for one in timeline.entries if one.error}


async def _held_behind(context: Context, target: Target, timeline: Timeline) -> Sequence[Entry]:
    """Return the later messages of the key on the routes that this one blocks."""
    held: list[Entry] = []
    for row in timeline.entries:
        if row.blocks and row.message.key is not None and row.state is not State.HELD:
            search = Search(key=row.message.key, states=(State.HELD,), route=row.route)
            found = await context.operations(target).find(
                search, *target.consumers, limit=_MAX_HELD + 1
            )
            held += [one for one in reversed(found.entries) if one.seq > row.seq]
    return held


async def _content(
    original: Message, user: User, redact: Redact | None, decoder: PayloadDecoder
) -> Content:
    try:
        shown = original if redact is None else await _redacted(original, user, redact)
    except Exception as error:  # noqa: BLE001 - the application's code
        if is_sensitive(original):
            hide_text(error)
        _log.error("redact failed for message %r", original.id, exc_info=redact_error(error))
        return Content(note="The content is hidden, because redact failed; see the server's log.")
    if is_sensitive(original):
        return Content(headers=(original if isinstance(shown, str) else shown).headers, note=HIDDEN)
    if isinstance(shown, str):
        return Content(payload=shown[:_MAX_SHOWN], headers=original.headers)
    payload = await decoder.payload_of(shown)
    text, notes = payload.readable(), []
    if payload.is_binary:
        notes.append("The payload is not UTF-8, and is shown in Base64.")
    if len(text) > _MAX_SHOWN:
        notes.append(f"Only the first {_MAX_SHOWN:,} characters are shown.")
    return Content(payload=text[:_MAX_SHOWN], headers=shown.headers, note=" ".join(notes) or None)


async def _redacted(original: Message, user: User, redact: Redact) -> Message | str:
    shown = await call_hook(redact, original, user)
    if isinstance(shown, str) or (isinstance(shown, Message) and isinstance(shown.payload, bytes)):
        return shown
    raise TypeError("redact must return a str, or a Message whose payload is bytes")
