"""Actions: a preview, its confirmation, and the progress."""

import re
import secrets
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256

from starlette.background import BackgroundTask
from starlette.responses import Response

from postroom._internal.tasks import wait_at_most
from postroom.errors import InvalidOperation, PostroomError
from postroom.operations import Operations, ReplayControl
from postroom.operations.changes.model import Action, Applied
from postroom.operations.changes.pause import read_pauses
from postroom.operations.sources import Sources
from postroom.store import consumer_of, periodic_task_of, route_title
from postroom.web.context import Context
from postroom.web.errors import PageError
from postroom.web.jobs import Job, Jobs

_SELECTORS = {"key", "type", "route", "since", "until", "cause", "id", "pick", "picked"}
_PARAMETERS = {"action", "outbox", *_SELECTORS}
_LISTED = 200
_FIRST_WAIT = 0.5
"""Seconds that the response to a confirmation waits for the action to end."""


@dataclass(frozen=True, slots=True)
class Wording:
    """How the pages call an action."""

    action: Action
    verb: str
    done: str
    noun: str
    effect: str
    back: str
    """The list to return to, unless the browser remembers another."""
    deletes: bool = False


_WORDINGS: Mapping[str, Wording] = {
    one.action: one
    for one in (
        Wording(
            "replay",
            "Replay",
            "Replayed",
            "dead letter",
            "Each is queued again with the same id and new attempts. Fix the cause first.",
            "dead",
        ),
        Wording(
            "discard",
            "Discard",
            "Discarded",
            "dead letter",
            "Each is deleted and never takes effect. This cannot be undone.",
            "dead",
            deletes=True,
        ),
        Wording(
            "retry",
            "Retry",
            "Retried",
            "waiting message",
            "Each is attempted now instead of after its backoff. Keys keep their order.",
            "held",
        ),
        Wording(
            "release",
            "Release",
            "Released",
            "key",
            "The later messages of each key continue, out of order. The dead letter stays dead.",
            "held",
        ),
        Wording(
            "discard_waiting",
            "Discard",
            "Discarded",
            "pending message",
            "Each is deleted, and later messages of its key run without it. This cannot be undone.",
            "search",
            deletes=True,
        ),
    )
}


async def preview(context: Context) -> Response:
    """Show exactly the messages that an action would change."""
    context.require_operator()
    if (wording := _WORDINGS.get(context.text("action") or "")) is None:
        raise InvalidOperation(f"action must be one of {', '.join(_WORDINGS)}")
    if unknown := context.query.keys() - _PARAMETERS:
        # A mistyped filter must not widen the selection.
        raise InvalidOperation(f"a preview has no filter {min(unknown)!r:.80}")
    picks, cause = context.picks, context.text("cause")
    if "picked" in context.query and not picks:
        raise PageError(400, "Nothing is selected", "Go back, and select at least one message.")
    if (message_id := context.text("id")) is not None:
        if (route := context.text("route")) is None:
            raise InvalidOperation("id needs route")
        picks = [*picks, (route, message_id)]
    target, selection = await context.target(), context.selection()
    await target.require_consumers([selection.consumer, *(consumer_of(one) for one, _ in picks)])
    found = await context.operations(target).preview(
        wording.action,
        None if picks else selection,
        picks=picks or None,
        causes=None if picks or cause is None else [cause],
        consumers=target.consumers,
    )
    return context.render(
        "preview.html",
        wording=wording,
        preview=found,
        listed=found.messages[:_LISTED],
        submission=secrets.token_hex(8),
    )


async def apply(jobs: Jobs, context: Context) -> Response:
    """Start a previewed action; submitting the form again shows the same job."""
    if not context.posted:
        return context.redirect("audit")
    target, form = await context.target(), context.form
    token, canary = form.get("token", ""), _canary(form)

    async def work(job: Job) -> Applied:
        return await Operations(target.postroom).apply(
            token,
            actor=f"web:{context.user.name}",
            consumers=target.consumers,
            allow_duplicates="allow_duplicates" in form,
            progress=job.report,
            control=ReplayControl(canary=canary, on_progress=job.report_replay) if canary else None,
        )

    job_id = sha256(repr((context.outbox, token, form.get("submission"))).encode()).hexdigest()[:20]
    new = Job(token=token, outbox=context.outbox, message_id=form.get("message"))
    job = jobs.start(job_id, new, work)
    await wait_at_most(job.ended.wait(), _FIRST_WAIT)
    # No redirect: with several workers, the next request may reach one that lacks the job.
    response = await _progress(context, job_id, job)
    # Servers wait for a response's background task before they shut down.
    response.background = BackgroundTask(job.ended.wait)
    return response


async def pause_or_resume(context: Context) -> Response:
    """Ask for a confirmation and a reason, then make the change that the page is named for."""
    context.require_operator()
    if (route := context.text("route")) is None:
        raise InvalidOperation("route is missing; a consumer's is inbox:NAME")
    target, result = await context.target(), None
    sources = await Sources(target.postroom, target.consumers).open()
    if context.posted:
        operations = context.operations(target)
        result = await (operations.pause if context.page == "pause" else operations.resume)(
            route=route,
            actor=f"web:{context.user.name}",
            reason=context.form.get("reason", ""),
            consumers=target.consumers,
        )
    pause = result.pause if result else (await read_pauses(sources)).get(route)
    return context.render(
        "pause.html",
        subject=route_title(route),
        is_task=periodic_task_of(route) is not None,
        result=result,
        pause=pause,
        warnings=result.warnings if result else sources.notices,
    )


async def trigger(context: Context) -> Response:
    """Ask for a confirmation, then run a periodic task now."""
    context.require_operator()
    if (task := context.text("task")) is None:
        raise InvalidOperation("task is missing")
    target, message = await context.target(), None
    if context.posted:
        message = await context.operations(target).trigger(
            task,
            consumer=context.text("consumer"),
            actor=f"web:{context.user.name}",
            consumers=target.consumers,
        )
    return context.render("trigger.html", task=task, message=message)


def _canary(form: Mapping[str, str]) -> int:
    text = form.get("canary", "").strip() or "0"
    if not re.fullmatch("[0-9]{1,5}", text):
        raise InvalidOperation("canary must be a number of messages, or empty")
    return int(text)


async def progress(jobs: Jobs, context: Context) -> Response:
    """Show how far an action has come, and what became of its messages."""
    job_id = context.text("id") or ""
    if (job := jobs.get(job_id)) is None or job.outbox != context.outbox:
        raise PageError(
            404,
            "Unknown action",
            "This process does not have the action: it is old, or another worker runs it.",
            "The audit log has everything that was changed.",
        )
    return await _progress(context, job_id, job)


async def _progress(context: Context, job_id: str, job: Job) -> Response:
    ended, result, outcome = job.ended.is_set(), job.result, None
    if job.error is not None and result is None:
        raise job.error
    if ended and result is not None and result.changed and result.action in {"replay", "retry"}:
        target = await context.target()
        with suppress(PostroomError):  # the result of the action matters more
            outcome = await context.operations(target).outcome(
                job.token, consumers=target.consumers
            )
    return context.render(
        "progress.html",
        url=context.url("progress", id=job_id),
        wording=None if result is None else _WORDINGS[result.action],
        result=result,
        replay=job.replay,
        message_id=job.message_id,
        error=job.error,
        ended=ended,
        outcome=outcome,
    )
