"""Run an operator command on one outbox or on all, with the consumers that belong to each."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import typer

from postroom.app import Postroom
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.filters import by_store_clock
from postroom.cli.outboxes import (
    NO_OUTBOX,
    Results,
    about,
    discovery_failures,
    on_each,
    outboxes_by_item,
)
from postroom.cli.output import eprint, printable
from postroom.cli.runtime import (
    chosen_consumers,
    covers_all,
    global_options,
    opened,
    opened_all,
    run,
)
from postroom.consumer import Consumer
from postroom.errors import (
    CauseNotFound,
    ConsumerNotFound,
    MessageNotFound,
    OperationError,
    StoreUnavailable,
)
from postroom.message import State
from postroom.operations import Notice, Operations, Selection
from postroom.operations.groups import tenant_of_group
from postroom.operations.members import AnyApp, AnyConsumer, consumers_of, for_outbox, outboxes_of
from postroom.operations.notices import has_outage
from postroom.outboxes import Outboxes
from postroom.store import Query


@dataclass(frozen=True, slots=True)
class Target:
    """One outbox, and the part of the command's arguments that concerns it."""

    postroom: Postroom
    operations: Operations
    consumers: Sequence[Consumer]
    selection: Selection
    causes: Sequence[str] | None


class Targets:
    """Results are by the outbox's name, which is empty if the command works on only one."""

    def __init__(self, application: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
        self.many = isinstance(application, Outboxes)
        self.failed: dict[str, CommandFailed] = {}
        """The outboxes that were left out."""
        self.exit_code = Exit.DONE
        self.application = application
        self.consumers = consumers
        self._fallback_outbox: str | None = None
        """The outbox that also takes the groups and consumers that belong to none."""

    @property
    def is_empty(self) -> bool:
        """Whether the discovery lists no outbox."""
        return not list(outboxes_of(self.application))

    async def each[T](
        self,
        work: Callable[[Target], Awaitable[T]],
        selection: Selection | None = None,
        causes: Sequence[str] | None = None,
    ) -> dict[str, T]:
        """Work on every outbox; a consumer, id or cause is missing only if all of them lack it."""
        application, selection = self.application, selection or Selection()
        if isinstance(application, Postroom):
            consumers = for_outbox(application, self.consumers)
            selection = await by_store_clock(selection, application.store)
            target = Target(
                application, Operations(application), consumers, selection, causes or None
            )
            return {"": await work(target)}
        if selection.consumer and any(
            given.strip(" \"',").isdecimal() for given in selection.ids or ()
        ):
            reason = "each outbox has its own positions of dead letters"
            raise InvalidUsage(reason, fix="pass --outbox NAME")
        errors: list[OperationError] = []

        async def attempt(postroom: Postroom) -> tuple[Target, T] | None:
            own = await by_store_clock(selection, postroom.store)
            target: Target | None = self._target(application, postroom, own, causes)
            while target is not None:
                try:
                    return target, await work(target)
                except (MessageNotFound, ConsumerNotFound) as error:
                    errors.append(error)
                    self.warn_of_outage(error)
                    target = _without_missing(target, error)
            return None

        await self._choose_fallback_outbox(application)
        attempts = await self.on(set(application) - self.failed.keys(), attempt)
        done = {name: pair for name, pair in attempts.items() if pair is not None}
        if errors:
            _require_all(selection, causes, [target for target, _ in done.values()], errors)
        return {name: result for name, (_, result) in done.items()}

    async def on[T](
        self, names: Iterable[str], work: Callable[[Postroom], Awaitable[T]]
    ) -> dict[str, T]:
        """Work on these outboxes; one that fails is a warning, but a refusal is raised."""
        if isinstance(self.application, Postroom):
            return {name: await work(self.application) for name in names}
        refusals: dict[str, OperationError] = {}

        async def attempt(postroom: Postroom) -> T:
            try:
                return await work(postroom)
            except OperationError as error:
                refusals[postroom.name or ""] = error
                raise

        results = await on_each(self.application, attempt, names)
        if refusals:
            refusal = refusals[min(refusals)]
            refusal.add_note(about(sorted(refusals), "refused"))
            raise refusal
        self.failed |= results.failed
        for name, failure in results.failed.items():
            self.warn(about([name], failure.reason), failure.code)
        return results.done

    async def in_turn[T](
        self, work: Callable[[Postroom], Awaitable[T]], names: Iterable[str] | None = None
    ) -> dict[str, T]:
        """Work on one outbox at a time, because each opens and closes the stores they share."""
        everything = sorted(outboxes_of(self.application)) if self.many else [""]
        results: dict[str, T] = {}
        for name in everything if names is None else names:
            results |= await self.on([name], work)
        return results

    def document[T](
        self, results: Mapping[str, T], convert: Callable[[T], Mapping[str, object]]
    ) -> dict[str, object]:
        """Return the JSON key `outboxes`, which only the results of many outboxes have."""
        outboxes = Results(dict(results), self.failed)
        return {"outboxes": outboxes.document(convert)} if self.many else {}

    def warn(self, text: str, code: Exit) -> None:
        """Report something that the results leave out."""
        eprint(f"warning: {text}")
        self.exit_code = max(self.exit_code, code)

    def warn_of_outage(self, error: OperationError) -> None:
        """Report the database that was down when a message was not found, if there is one."""
        if isinstance(error.__cause__, StoreUnavailable):
            self.warn(error.__cause__.reason, Exit.UNREACHABLE)

    def print_notices(
        self, notices: Mapping[str, Iterable[Notice]], hints: Mapping[str, str] | None = None
    ) -> None:
        """Write each notice once, with its outboxes and the hint for its code."""
        for notice, names in outboxes_by_item(notices).items():
            text = "; ".join(filter(None, (notice.message, (hints or {}).get(notice.code))))
            text = printable(text, kept="")  # it may quote a message's type or key
            eprint(f"{notice.level}: {about(names, text) if self.many and any(names) else text}")
            if has_outage([notice]):
                self.exit_code = max(self.exit_code, Exit.UNREACHABLE)

    async def _choose_fallback_outbox(self, outboxes: Outboxes) -> None:
        probe = Query(states=(State.DEAD,))
        for name in sorted(outboxes):
            if await self.on([name], lambda postroom: postroom.store.find(probe, limit=1)):
                self._fallback_outbox = name
                return

    def _target(
        self,
        outboxes: Outboxes,
        postroom: Postroom,
        selection: Selection,
        causes: Sequence[str] | None,
    ) -> Target:
        name, given = postroom.name, self.consumers
        is_fallback = name == self._fallback_outbox
        consumers = consumers_of(outboxes, postroom, given, unassigned=is_fallback)
        owners = {
            consumer.group: outboxes.name_of(consumer.store)
            for consumer in given
            if isinstance(consumer, Consumer)
        }

        def is_own(group: str) -> bool:
            return (tenant_of_group(group) or owners.get(group) or self._fallback_outbox) == name

        operations = Operations(postroom, groups=is_own)
        return Target(postroom, operations, consumers, selection, _normalized(causes) or None)


def run_on_targets(
    context: typer.Context,
    paths: Sequence[str] | None,
    command: Callable[[Targets], Awaitable[None]],
    *,
    all_by_default: bool = False,
    only_one: bool = False,
) -> None:
    """Run the command with the consumers in `paths`, and exit with the code of what it left out.

    Settings with a `store` of their own cover all outboxes only with `--outbox '*'`, because a
    script that changes that store must not start to change the others.
    """
    consumers, options = chosen_consumers(context, paths), global_options(context)
    wants_all = all_by_default or options.all_outboxes or options.settings().store_is_implicit

    async def work() -> Exit:
        opening = opened_all if wants_all and not only_one and covers_all(context) else opened
        async with opening(context) as application:
            targets = Targets(application, consumers)
            for failure in discovery_failures(application):
                targets.warn(failure.reason, failure.code)
            if targets.is_empty:
                targets.warn(f"discovery: {NO_OUTBOX}", Exit.DONE)
            try:
                await command(targets)
            except (MessageNotFound, ConsumerNotFound) as error:
                if not targets.many:
                    targets.warn_of_outage(error)
                if targets.exit_code is not Exit.UNREACHABLE:
                    raise
                fix = "it may be in the database that is down; nothing was changed"
                raise CommandFailed(Exit.UNREACHABLE, error.problem, fix=fix) from error
        return targets.exit_code

    if code := run(work()):
        raise typer.Exit(int(code))


def outbox_field(name: str) -> dict[str, str]:
    """Return the JSON key and table column that only the results of many outboxes have."""
    return {"outbox": name} if name else {}


def _normalized(causes: Sequence[str] | None) -> list[str]:
    return [cause.strip().lower() for cause in causes or ()]


def _without_missing(target: Target, error: OperationError) -> Target | None:
    """Return the target without the ids or causes that it lacks; None if nothing is left."""
    if isinstance(error, CauseNotFound):
        causes = [cause for cause in target.causes or () if cause not in error.ids]
        return replace(target, causes=causes) if causes else None
    if isinstance(error, MessageNotFound):
        ids = [given for given in target.selection.ids or () if given not in error.ids]
        return replace(target, selection=replace(target.selection, ids=ids)) if ids else None
    return None


def _require_all(
    selection: Selection,
    causes: Sequence[str] | None,
    matched: Sequence[Target],
    errors: Sequence[OperationError],
) -> None:
    """Raise unless each id and cause was matched in some outbox."""
    if not matched:
        raise min(errors, key=lambda error: isinstance(error, ConsumerNotFound))
    seen = {
        name
        for target in matched
        for name in (*(target.selection.ids or ()), *(target.causes or ()))
    }
    for wanted, kind in (
        (selection.ids or (), MessageNotFound),
        (_normalized(causes), CauseNotFound),
    ):
        if missing := sorted(set(wanted) - seen):
            raise kind(f"no outbox has a match for {', '.join(missing)}", ids=missing)
