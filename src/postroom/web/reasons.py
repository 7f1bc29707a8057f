"""Show a finding of the status with its next step, and with links to its messages."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from postroom.operations.notices import Notice
from postroom.operations.status.problems import ProblemCode, StatusFinding, StatusNotice
from postroom.store import consumer_of, periodic_route
from postroom.web.context import Context

_WAITING = {ProblemCode.HANDLER_FAILING, ProblemCode.MESSAGES_REFUSED}
_UNSENT = {ProblemCode.MESSAGE_TOO_OLD, ProblemCode.NO_RELAY, ProblemCode.ROUTE_PAUSED}
_LOST = {ProblemCode.MESSAGES_LOST, ProblemCode.POSSIBLE_GAP, ProblemCode.SERVER_CHANGED}
_OF_WORKERS = {
    ProblemCode.CONSUMER_BEHIND,
    ProblemCode.CONSUMER_PAUSED,
    ProblemCode.CONSUMER_STALLED,
    ProblemCode.NO_WORKER,
    ProblemCode.PAUSE_IGNORED,
    ProblemCode.SCHEDULE_UNRECORDED,
    ProblemCode.TICK_LATE,
}


class Link(NamedTuple):
    """A link and its text."""

    label: str
    url: str


@dataclass(frozen=True, slots=True)
class Reason:
    """A problem or warning with its cause."""

    text: str
    step: str = ""
    links: Sequence[Link] = ()


def reason_of(context: Context, finding: StatusFinding, outbox: str | None = None) -> Reason:
    """Return the finding as this user may see it; `outbox` names its own among many."""
    parts = (outbox and f"outbox {outbox}", finding.about, context.problem_of(finding))
    text, outbox = ": ".join(filter(None, parts)), outbox or context.outbox
    # Without a command, only the broker's own tools can read the dead letters.
    if finding.code is ProblemCode.DEAD_LETTERS and finding.command:
        return Reason(text, links=[_replay_link(context, finding, outbox)])
    return Reason(text, finding.rendered(outbox).fix, list(_links(context, finding, outbox)))


def warning_of(context: Context, notice: Notice, outbox: str | None = None) -> Reason:
    """Likewise for a warning, whose text has its next step."""
    if not isinstance(notice, StatusNotice):
        return Reason(f"outbox {outbox}: {notice.message}" if outbox else notice.message)
    code, text, consumer = notice.code, notice.message, notice.consumer
    finding = StatusFinding(code=code, about="", problem=text, consumer=consumer)
    return reason_of(context, finding, outbox)


def _replay_link(context: Context, finding: StatusFinding, outbox: str | None) -> Link:
    """Return the next step as a link; its page has the buttons that replace the command."""
    url = partial(context.url, outbox=outbox)
    if finding.message_id is not None:
        return Link("Fix its cause, then replay it", url("message", id=finding.message_id))
    if finding.is_about_keys:
        return Link("Fix their causes, then replay or retry", url("held", route=finding.route))
    # The list of dead letters leaves out the outbox in a consumer's own database.
    page = url("dead", route=finding.route)
    if finding.store is not None and consumer_of(finding.route or "") is None:
        page = url("search", route=finding.route, state="dead")
    return Link("Fix the cause, then replay", page)


def _links(context: Context, finding: StatusFinding, outbox: str | None) -> Iterator[Link]:
    url, code, route = partial(context.url, outbox=outbox), finding.code, finding.route
    if finding.message_id is not None:
        yield Link("Open the message", url("message", id=finding.message_id))
    elif code in _WAITING:
        yield Link("Waiting messages", url("search", route=route, state="waiting"))
    elif code in _UNSENT and (routes := [route] if route else finding.routes):
        for name in routes:
            yield Link(f"Unsent messages of {name}", url("search", route=name, state="pending"))
    elif code in _LOST:
        yield Link("Reconcile", url("reconcile", consumer=finding.consumer))
    elif code in _OF_WORKERS:
        yield Link("Workers", url("workers"))
    elif code is ProblemCode.OPERATOR_PAUSED:
        # A pause without a command waits for a move, and the console resumes no other outbox.
        can_resume = context.can_act and finding.command and finding.store is None
        paused = route or periodic_route(finding.consumer or "", finding.task)
        resume = Link("Resume", url("resume", route=paused))
        yield resume if can_resume else Link("Audit log", url("audit"))
    elif code is ProblemCode.NO_RELAY:
        yield Link("Relays", f"{url('')}#relays")
    elif context.page != "doctor":
        yield Link("Doctor", url("doctor"))
