"""Deliver one message through a retry, a failed commit and a duplicate; report what repeats."""

import asyncio
import copy
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import fields
from typing import Any, cast
from unittest.mock import patch

from postroom.broker import Delivery, Sample
from postroom.codecs.encoding import encode
from postroom.connections.at_once import at_once
from postroom.consumer import Consumer, IgnoreStale, ParkGaps, Result
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.transactions.executor import Executor
from postroom.errors import NoTransaction, SettingsError
from postroom.events import ConsumerPaused, DeadLettered, Event, HandlerFailed, Warned
from postroom.message import Message
from postroom.policies.retry import RetryPolicy
from postroom.policies.route import DEFAULT_BROKER
from postroom.process.loops import for_handlers
from postroom.testing.delivering import ImmediateConsumer, deliver
from postroom.testing.effects import record_effects
from postroom.testing.effects.recorder import Effect, allow_list

Effects = Callable[[], object]
Run = Callable[[Coroutine[Any, Any, Any]], Coroutine[Any, Any, Any]]

_DELIVERIES = (
    # The case that the delivery tests, its attempt, and where it is made to fail.
    (None, 1, "handler"),
    ("on a retry", 2, "commit"),
    ("after a failed commit", 3, None),
    ("for a duplicate", 1, None),
)
_FIXES = {
    "task": "Use CeleryOutbox, or on Django the delay_on_commit of OutboxTask.",
    "message": "Use context.put, which commits together with the handler.",
    "e-mail": "Send it last in a handler with transaction=False, and accept a rare repeat: allow=.",
    "http": "Send context.idempotency_key(step) in an Idempotency-Key header.",
    "write": "Write in the transaction of a handler with an inbox row, or make it idempotent.",
}


def check_handler(
    consumer: Consumer, event: object, *, effects: Effects | None = None, allow: Iterable[str] = ()
) -> None:
    """Raise AssertionError if a retry, a failed commit or a duplicate repeats a handler's effect.

    `effects` returns a value, such as a count, that only one delivery may change. `allow` accepts
    the effects whose `file:line: description` contains one of its texts. The event ends up handled.

    These are reported:

    - An e-mail, Celery task or HTTP request that the same line of code sends in more than one
      delivery. A PUT or DELETE to the same URL passes. So does a request with the same idempotency
      key: a header with `idempoten` in its name, `webhook-id` or `PayPal-Request-Id`.
    - A write or put through SQLAlchemy or Django that commits in more than one delivery, as on
      another connection or with `inbox=False`. An update, upsert or delete passes if it increments
      nothing and has the same values, apart from times.
    - The handler's own commit, and an error in a later delivery.

    Writes are judged by their SQL, so a delete followed by an insert is reported, and a function
    that writes within a `SELECT` is not. For writes on plain database connections, use `effects`,
    which may be async.
    """
    __tracebackhide__ = True
    HandlerCheck(consumer, event, effects, allow).run_blocking(_directly)


async def check_handler_async(
    consumer: Consumer, event: object, *, effects: Effects | None = None, allow: Iterable[str] = ()
) -> None:
    """Like `check_handler`; async handlers run on this event loop."""
    __tracebackhide__ = True
    await HandlerCheck(consumer, event, effects, allow).run(_directly)


async def _directly(work: Awaitable[Any]) -> Any:
    return await work


class _InjectedError(Exception):
    """The failure that the check causes."""


class _Redelivery:
    def __init__(self, delivery: Delivery, attempt: int) -> None:
        self._delivery, self.attempt = delivery, attempt

    def __getattr__(self, name: str) -> Any:
        return getattr(self._delivery, name)


class _Attempt:
    """One delivery, to a copy of the consumer that fails at `fail_at`."""

    def __init__(self, number: int, fail_at: str | None) -> None:
        self._number, self._fail_at = number, fail_at
        self.returned = False
        self.ended_transaction = False
        self.error: BaseException | None = None

    async def deliver(self, consumer: Consumer, message: Message) -> list[Effect]:
        handlers, number, transact = copy.copy(consumer.handlers), self._number, Executor._transact
        handlers.app_middleware = (self._around_handler, *handlers.app_middleware)
        options = {field.name: getattr(consumer, field.name) for field in fields(ConsumerOptions)}
        # In the mode `broker`, a failure stores no row, so the next delivery is its retry.
        options |= {"mode": "broker", "broker": DEFAULT_BROKER, "handlers": handlers}
        options["errors"] = {NoTransaction: "retry"}  # the check shows what a retry would repeat
        options |= {"retry": RetryPolicy(), "observers": [self._observe]}
        if isinstance(consumer.versions, ParkGaps):
            options["versions"] = IgnoreStale()

        class Redelivering(ImmediateConsumer):
            async def step(self, delivery: Delivery) -> Result:
                return await super().step(cast("Delivery", _Redelivery(delivery, number)))

        async def failing(executor: Executor, work: Any, *args: Any) -> Any:
            async def then_fail(transaction: Any) -> Any:
                result = await work(transaction)
                if executor.options.handlers is handlers and self.returned:
                    await self._before_commit(transaction.connection)
                return result

            return await transact(executor, then_fail, *args)

        with record_effects() as effects, patch.object(Executor, "_transact", failing):
            await deliver(Redelivering(**options), message)
        return effects

    @contextmanager
    def _around_handler(self, _context: object) -> Iterator[None]:
        yield
        self.returned = True

    async def _before_commit(self, connection: Any) -> None:
        fail_at, self._fail_at = self._fail_at, None
        if fail_at is None:
            return
        if fail_at == "handler":  # only now, after the consumer has checked for a handler's commit
            raise _InjectedError
        if hasattr(connection, "sync_session"):
            await connection.run_sync(_prepare_commit)
        elif hasattr(getattr(connection, "dispatch", None), "before_commit"):
            _prepare_commit(connection)
        raise _InjectedError

    def _observe(self, event: Event) -> None:
        if isinstance(event, Warned):
            self.ended_transaction |= "commits by itself" in event.problem
        elif isinstance(event, HandlerFailed | DeadLettered | ConsumerPaused):
            error = getattr(event, "exception", None) or AssertionError(event.error)
            if isinstance(error, NoTransaction) and self.returned:
                self.ended_transaction = True
            elif not isinstance(error, _InjectedError):
                self.error = error


def _prepare_commit(session: Any) -> None:
    """Run the listeners that a SQLAlchemy session runs before its COMMIT can fail."""
    session.dispatch.before_commit(session)
    session.flush()


class HandlerCheck:
    """The check of one event; its callers differ in the event loop that they deliver on."""

    def __init__(
        self, consumer: Consumer, event: object, effects: Effects | None, allow: Iterable[str]
    ) -> None:
        """Check the arguments."""
        if not isinstance(consumer, Consumer):
            raise SettingsError("pass the handler's consumer first: check_handler(billing, event)")
        if effects is not None and not callable(effects):
            raise SettingsError("effects takes a function, such as lambda: len(gateway.charges)")
        self._consumer, self._measure, self._allowed = consumer, effects, allow_list(allow)
        self._message = encode(event)
        identified = Identifier(consumer).of_sample(Sample(message=self._message))
        handler, _ = consumer.handlers.of(identified.message)
        code = getattr(inspect.unwrap(handler), "__code__", None)
        self._handler = f"{code.co_filename}:{code.co_firstlineno}" if code else consumer.name
        self._earlier: list[Effect] = []
        self._findings: dict[tuple[str, str], list[str]] = {}
        """The cases, by problem and fix."""

    def run_blocking(self, run: Run) -> None:
        """Deliver on one loop in another thread, and call `effects` in this one, as ORMs need."""
        __tracebackhide__ = True
        runner = asyncio.Runner(loop_factory=for_handlers())
        with ThreadPoolExecutor(1, "postroom-test") as pool:

            async def in_thread(work: Coroutine[Any, Any, Any]) -> Any:
                return pool.submit(runner.run, run(work)).result()

            try:
                at_once(self.run(in_thread))
            finally:
                pool.submit(runner.close).result()

    async def run(self, run: Run) -> None:
        """Make the deliveries, each through `run`, and raise the report."""
        __tracebackhide__ = True
        values, error = [await self._value(run)], None
        if await self._value(run) != values[0]:
            raise SettingsError("effects() differs between two calls: return a count or plain data")
        for case, number, fail_at in _DELIVERIES:
            attempt = _Attempt(number, fail_at)
            effects = await run(attempt.deliver(self._consumer, self._message))
            if case is None and not attempt.returned:
                raise attempt.error or AssertionError(
                    "the handler did not run: pass an event that is neither handled nor stale"
                )
            self._compare(effects, case or "")
            if (value := await self._value(run)) != values[-1]:
                values.append(value)
                if values[2:]:
                    fix = f"It went from {values[0]!r} to {values[1]!r}, then to {values[2]!r}."
                    self._add(None, "effects() changes again", fix, case)
            if attempt.ended_transaction:
                lines = (effect.location for effect in effects[::-1] if effect.kind == "commit")
                problem = "the handler ends its transaction, so its writes can repeat on a retry"
                self._add(next(filter(None, lines), None), problem, "Leave that to the consumer.")
            if (error := attempt.error) is not None:
                fix = "Its traceback is above; an earlier attempt may have left something behind."
                self._add(None, f"the handler fails with {type(error).__name__}", fix, case)
                break
        if self._findings:
            report = [f"{self._consumer.name} cannot safely handle {self._message.type} again:"]
            for (problem, fix), cases in self._findings.items():
                report.append(f"{problem} {', '.join(cases)}".rstrip() + f".\n  {fix}")
            raise AssertionError("\n".join(report)) from error

    async def _value(self, run: Run) -> object:
        value = self._measure() if self._measure else None
        return copy.deepcopy(await run(_directly(value)) if inspect.isawaitable(value) else value)

    def _compare(self, effects: list[Effect], case: str) -> None:
        lasting = list(filter(_is_lasting, effects))
        for effect in lasting:
            earlier = {
                (other.description, other.key)
                for other in self._earlier
                if (other.kind, other.location) == (effect.kind, effect.location)
                # A URL may have a new id each time, whereas one line may write to many tables.
                and (effect.kind != "write" or other.description == effect.description)
            }
            is_idempotent = effect.key is not None and (effect.description, effect.key) in earlier
            subject = f"{effect.location or self._handler}: {effect.description}"
            if earlier and not is_idempotent and not any(text in subject for text in self._allowed):
                problem = f"{effect.description} repeats"
                self._add(effect.location, problem, _FIXES[effect.kind], case)
        self._earlier += lasting

    def _add(self, location: str | None, problem: str, fix: str, case: str | None = None) -> None:
        cases = self._findings.setdefault((f"{location or self._handler}: {problem}", fix), [])
        if case and case not in cases:
            cases.append(case)


def _is_lasting(effect: Effect) -> bool:
    if effect.kind not in _FIXES or effect.scope.in_eager_task:
        return False
    if effect.is_pending is not None:  # only the transaction of a TestCase keeps it from being sent
        return effect.is_pending()
    return effect.kind != "write" or all(around.committed for around in effect.transactions)
