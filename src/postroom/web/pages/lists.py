"""The lists: search, dead letters, blocked keys, scheduled messages and the audit log."""

import json
from collections.abc import Mapping

from starlette.responses import Response

from postroom.errors import InvalidOperation, MessageNotFound, OperationError
from postroom.message import State, made_at
from postroom.operations import Search
from postroom.operations.status.model import PENDING
from postroom.store import POSITIONS_KEPT, AuditRecord
from postroom.web.context import PAGE_SIZE, Context
from postroom.web.errors import page_error
from postroom.web.targets import Target

_STATES = {str(one): (one,) for one in State} | {"pending": PENDING}
_INTERNAL_FILTERS = ("states", "after_seq", POSITIONS_KEPT)
_PINS = ("settled_before", "due_before")
"""With ids, these only keep an action to the state that was previewed."""


async def search(context: Context) -> Response:
    """Find messages. The box on every page sends `q`, which is a key or else an id."""
    if (message_id := context.text("id")) is not None:
        return context.redirect("message", id=message_id)
    target, typed = await context.target(), (context.text("q") or "").strip()
    operations = context.operations(target)
    if typed:
        by_key = await operations.find(Search(key=typed), *target.consumers, limit=1)
        if not by_key.entries and await _is_id(context, target, typed):
            return context.redirect("message", id=typed)
        return context.redirect("search", key=typed)
    try:
        found = await operations.find(
            _search(context),
            *target.consumers,
            limit=PAGE_SIZE,
            cursor=context.text("cursor"),
            quick=context.text("complete") is None,
        )
    except OperationError as error:
        return _invalid(context, "search.html", error, states=_STATES)
    if not found.entries and (trimmed := context.trimmed()):
        return trimmed
    return context.render("search.html", found=found, states=_STATES)


async def dead(context: Context) -> Response:
    """List the causes, and the dead letters of all or one of them."""
    target = await context.target()
    try:
        selection = context.selection()
        await target.require_consumers([selection.consumer])
        found = await target.lists.dead(
            selection,
            cause=context.text("cause"),
            offset=context.offset,
            limit=PAGE_SIZE,
            passive=not context.posted,
        )
    except OperationError as error:
        return _invalid(context, "dead.html", error)
    if not found.total and (trimmed := context.trimmed()):
        return trimmed
    return context.render(
        "dead.html",
        found=found,
        more=context.offset + PAGE_SIZE < found.total,
        has_other_outboxes=any(one.store is not target.postroom.store for one in target.consumers),
    )


async def held_or_scheduled(context: Context) -> Response:
    """List the keys that wait behind a failed message, or the scheduled messages by due time."""
    lists = (await context.target()).lists
    read = lists.held if context.page == "held" else lists.scheduled
    template = f"{context.page}.html"
    try:
        listing = await read(context.selection(), offset=context.offset, limit=PAGE_SIZE)
    except OperationError as error:
        return _invalid(context, template, error)
    if not listing.items and (trimmed := context.trimmed()):
        return trimmed
    return context.render(template, found=listing)


async def audit(context: Context) -> Response:
    """List the changes that operators made, in all databases."""
    found = await (await context.target()).lists.audit(offset=context.offset, limit=PAGE_SIZE)
    rows = [(one, _filters(one)) for one in found.items]
    return context.render("audit.html", found=found, rows=rows)


def _search(context: Context) -> Search:
    if (state := context.text("state")) is not None and state not in _STATES:
        raise InvalidOperation(f"state must be one of {', '.join(_STATES)}")
    return Search(
        key=context.text("key"),
        type=context.text("type"),
        states=() if state is None else _STATES[state],
        route=context.text("route"),
        correlation_id=context.text("correlation"),
        since=context.time("since"),
        until=context.time("until"),
    )


async def _is_id(context: Context, target: Target, text: str) -> bool:
    if made_at(text) is not None:
        return True
    try:
        await context.operations(target).timeline(text, *target.consumers, quick=True)
    except MessageNotFound:
        return False
    return True


def _invalid(context: Context, template: str, error: Exception, **values: object) -> Response:
    """Show the error below the filters, so that they can be corrected."""
    if trimmed := context.trimmed():
        return trimmed
    shown = page_error(error)
    return context.render(template, found=None, error=shown, status=shown.status, **values)


def _filters(record: AuditRecord) -> Mapping[str, object]:
    """Return what a change selected; a third-party store may not describe it in JSON."""
    try:
        given = json.loads(record.detail)
    except ValueError, RecursionError:
        given = None
    if not isinstance(given, dict) or not isinstance(given.get("ids", []), list):
        return {"detail": record.detail}
    hidden = (*_INTERNAL_FILTERS, *(_PINS if "ids" in given else ()))
    return {name: value for name, value in given.items() if name not in hidden}
