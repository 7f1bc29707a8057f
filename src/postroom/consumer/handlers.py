"""The registry that maps message types to handlers, and the contexts that handlers receive."""

import asyncio
import copy
import hashlib
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import update_wrapper, wraps
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar, Unpack

from postroom._internal.arguments import check_arguments, check_run
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom.chain import OUTBOX
from postroom.codecs import PutOptions
from postroom.codecs.encoding import may_block
from postroom.codecs.foreign import MAX_DECOMPRESSED
from postroom.codecs.serializers import codec_of
from postroom.connections import AsyncConnection, SyncConnection
from postroom.connections.await_check import AwaitCheck, must_await
from postroom.connections.call_scope import CallScope, OpenCall, no_call_sessions
from postroom.consumer.matching import Matcher
from postroom.consumer.registration import Handler, Registration
from postroom.consumer.scope import ContextScope, guard_connection
from postroom.consumer.task_rules import HOOK_SUFFIX, TaskRules
from postroom.errors import SettingsError, UnknownType, printable
from postroom.message import Codec, Message, MessageType, message_type
from postroom.outbox import Outbox, PreparedPut, SyncOutbox, in_codec_thread, prepare_put
from postroom.retry import RetryAfter
from postroom.route import task_name
from postroom.tracing import NO_SPAN, ProcessSpan

T = TypeVar("T")
A = TypeVar("A", bound=AsyncConnection)
S = TypeVar("S", bound=SyncConnection)


@dataclass(frozen=True, slots=True, kw_only=True)
class _BaseContext:
    consumer: str
    """The consumer that handles the message."""
    message: Message
    """The received message."""
    attempt: int | None
    """1 for the first attempt; None if the broker does not count attempts."""
    _span: ProcessSpan = field(default=NO_SPAN, repr=False, compare=False)
    _tenant: str | None = field(default=None, repr=False)
    _scope: ContextScope = field(default_factory=ContextScope, repr=False, compare=False)

    @property
    def tenant(self) -> str | None:
        """The tenant of a `TenantConsumer`; otherwise the name of the outbox that sent the message.

        None if that outbox has no name.
        """
        return self._tenant or self.message.headers.get(OUTBOX)

    @property
    def _await_check(self) -> AwaitCheck:
        """Read by `must_await`."""
        return self._scope.await_check

    def report_progress(self, text: str) -> None:
        """Show the text beside this attempt while it runs; the next heartbeat writes the last."""
        self._scope.progress = str(text)

    def raise_if_cancelled(self) -> None:
        """Raise after a cancellation, a timeout or a lost lease, which cannot stop a thread."""
        block = self._scope.block
        if block is not None and block.error is not None:
            self._scope.has_raised = True
            raise block.error

    def idempotency_key(self, step: str) -> str:
        """Return an idempotency key for an external call, which the inbox cannot deduplicate.

        The key depends only on the consumer, its tenant, the message id and `step`, so it is stable
        across crashes, redeliveries and replays, and differs between steps.
        """
        parts = (self.consumer, self.message.id, step, *filter(None, [self._tenant]))
        sized = b"".join(len(part.encode()).to_bytes(4) + part.encode() for part in parts)
        return hashlib.sha256(sized).hexdigest()[:32]


@dataclass(frozen=True, slots=True, kw_only=True)
class Context(_BaseContext, Generic[S]):
    """The open transaction and the message, for a handler that is a plain function."""

    connection: S = field(repr=False)
    """The connection whose transaction commits the effect together with the inbox row."""
    outbox: SyncOutbox

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages into the handler's transaction.

        They carry the handled message's id as `causation-id` and its correlation id, and continue
        its trace. Raises NoTransaction after the handler has returned.
        """
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            return self.outbox.put(self.connection, *events, **options)


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncContext(_BaseContext, Generic[A]):
    """The open transaction and the message, for a handler that is a coroutine function."""

    connection: A = field(repr=False)
    """The connection whose transaction commits the effect together with the inbox row."""
    outbox: Outbox

    @must_await
    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages into the handler's transaction.

        They carry the handled message's id as `causation-id` and its correlation id, and continue
        its trace. Raises NoTransaction after the handler has returned.
        """
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            return await self.outbox.put(self.connection, *events, **options)


@dataclass(slots=True)
class CallState:
    """What a handler without a transaction has asked for so far."""

    outbox: SyncOutbox
    note: Callable[[str], None]
    in_thread: Callable[[Callable[[], Any], CallScope], Awaitable[Any]]
    thread_scope: CallScope = nullcontext
    puts: list[PreparedPut] = field(default_factory=list)
    error: BaseException | None = None
    """Why it must stop."""
    threads: list[asyncio.Future[Any]] = field(default_factory=list)
    """The calls of `run_sync`, which outlast a cancelled handler."""

    def interrupt(self, error: BaseException) -> None:
        """Tell the handler to stop; this error takes the place of a timeout."""
        self.error = error

    abandon_commit = interrupt


@dataclass(frozen=True, slots=True, kw_only=True)
class _BaseCallContext(_BaseContext):
    _call: CallState = field(repr=False, compare=False)

    def note(self, text: str) -> None:
        """Add a line to the message's timeline, such as the status of a response."""
        self._call.note(str(text))

    def _add_put(self, events: Sequence[object], options: PutOptions) -> tuple[Message, ...]:
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            prepared = prepare_put(self._call.outbox, events, options)
            self._call.puts.append(prepared)
        return prepared.messages

    if not TYPE_CHECKING:

        @property
        def connection(self) -> NoReturn:
            raise AttributeError(
                "a handler with transaction=False has no connection: put a message for a "
                "transactional handler, or open a short transaction of your own; a task's hook "
                "gets one with on_failure(transaction=True)"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class CallContext(_BaseCallContext):
    """The message, for a plain function with `transaction=False`."""

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages; they commit with the inbox row, after the handler returns.

        Only then is a unique put checked, so the result does not show a duplicate.
        """
        return self._add_put(events, options)


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncCallContext(_BaseCallContext):
    """The message, for a coroutine function with `transaction=False`."""

    def put(
        self, *events: object, **options: Unpack[PutOptions]
    ) -> Coroutine[Any, Any, tuple[Message, ...]]:
        """Put follow-up messages; see `CallContext.put`."""
        return self._put(events, options)

    def run_sync(self, function: Callable[..., T], *arguments: object) -> Coroutine[Any, Any, T]:
        """Call a blocking function in a handler thread, where Django's and Flask's ORMs work."""
        return self._run_sync(lambda: function(*arguments))

    @must_await
    async def _put(self, events: Sequence[object], options: PutOptions) -> tuple[Message, ...]:
        if not may_block(events, options):
            return self._add_put(events, options)
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            prepared = await in_codec_thread(
                lambda: prepare_put(self._call.outbox, events, options)
            )
            self._call.puts.append(prepared)
        return prepared.messages

    @must_await
    async def _run_sync(self, function: Callable[[], T]) -> T:
        call = self._call
        is_awaited = True

        def run_unless_cancelled() -> T | None:
            # The error alone is not enough: a handler may await its cleanup after a timeout.
            return function() if is_awaited or call.error is None else None

        async def result_or_error() -> tuple[Any, Exception | None]:
            try:
                return await call.in_thread(run_unless_cancelled, call.thread_scope), None
            except Exception as error:  # an error tracker records the variables of a failed task
                return None, error

        thread = asyncio.create_task(result_or_error())
        call.threads.append(thread)
        result: T
        try:
            result, error = await asyncio.shield(thread)
        finally:
            is_awaited = False
        if error is not None:
            raise error
        return result


def store_of_context(context: Any) -> object:
    """Return the store into which a handler's context puts."""
    outbox = context._call.outbox if isinstance(context, _BaseCallContext) else context.outbox  # noqa: SLF001
    encoder = getattr(outbox, "_encoder", None)  # a test may pass a mock
    return getattr(encoder, "store", None)


Middleware = Callable[[Any], object]
SHORTEST_TIMEOUT = timedelta(milliseconds=1)

UNEVALUATED: dict[str, Any] = {}
if sys.version_info >= (3, 14):
    from annotationlib import Format

    # Annotations may use names that are imported only under TYPE_CHECKING.
    UNEVALUATED = {"annotation_format": Format.FORWARDREF}


class Handlers:
    """What a consumer has registered; its `matcher` decides which handler gets a message."""

    def __init__(self) -> None:
        """Start with no handlers."""
        self.registrations: list[Registration] = []
        self.has_declarations = False
        """Whether a handler's class declares a key, a version or sensitivity."""
        self.codecs: list[Codec] = []
        """Those of the handlers' classes."""
        self.has_calls = False
        """Whether a handler has `transaction=False`."""
        self.skips_inbox = False
        """Whether a handler has `inbox=False`."""
        self._needs_inbox: Callable[[Message], bool] = lambda _: False
        self.complete = False
        """Whether a consumer has started; it reads topics and handler kinds only once."""
        self.tasks: dict[str, TaskRules] = {}
        """By message type, for the handlers that are tasks."""
        self.matcher = Matcher(self.tasks)
        self.name_headers: dict[str, str] = {}
        """By message type: the header that names the task, where one handler runs them all."""
        self.puts_ticks = True
        """Whether the running consumer puts the ticks of its periodic tasks."""
        self.middleware: list[Middleware] = []
        self.app_middleware: Sequence[Middleware] = ()
        """The list of the consumer's application, which runs outside its own."""
        self.app_sessions: OpenCall = no_call_sessions
        """Isolates that application's sessions, for a handler without a transaction."""

    def __iter__(self) -> Iterator[Handler]:
        """Iterate over the handlers."""
        return (registration.handler for registration in self.registrations)

    @property
    def declares_keys(self) -> bool:
        """Whether a handler's class declares a key."""
        return any(entry.declared and entry.declared.key for entry in self.registrations)

    def transactional(self) -> Iterator[Handler]:
        """Iterate over the handlers that run in a transaction."""
        return (entry.handler for entry in self.registrations if entry.transaction)

    def uses_inbox(self, message: Message) -> bool:
        """Return whether the message gets an inbox row."""
        registration = self.find(message) if self.skips_inbox else None
        return registration is None or registration.inbox or self._needs_inbox(message)

    def with_inbox_for(self, needs_inbox: Callable[[Message], bool]) -> "Handlers":
        """Return the same handlers, with inbox rows for these messages despite `inbox=False`."""
        handlers = copy.copy(self)
        handlers._needs_inbox = needs_inbox  # noqa: SLF001 - a copy of this object
        return handlers

    def without_inbox(self) -> "Handlers":
        """Return the same handlers with `inbox=False`."""
        handlers = copy.copy(self)
        handlers.skips_inbox = True
        handlers.registrations = [replace(entry, inbox=False) for entry in self.registrations]
        handlers.matcher = Matcher(self.tasks)
        handlers.matcher.prefix = self.matcher.prefix
        for registration in handlers.registrations:
            handlers.matcher.add(registration)
        return handlers

    def without_ticks(self) -> "Handlers":
        """Return the same handlers, for a consumer that puts no further ticks."""
        handlers = copy.copy(self)
        handlers.puts_ticks = False
        return handlers

    def sensitive_types(self) -> list[str]:
        """Return the names of the handled types and tasks that are declared as sensitive."""
        classes = (entry.into for entry in self.registrations if entry.into is not None)
        declared = filter(None, map(message_type, classes))
        names = [kind.name for kind in declared if kind.sensitive]
        return names + [name for name, task in self.tasks.items() if task.sensitive]

    def of_tenant(self, tenant: str) -> "Handlers":
        """Return the same handlers, for the topics of this tenant."""
        handlers = copy.copy(self)
        handlers.matcher = copy.copy(self.matcher)
        handlers.matcher.prefix = f"{tenant}."
        return handlers

    def types(self) -> Iterator[tuple[str, str | None]]:
        """Yield each handled type's current name, and the topic given for it."""
        return ((entry.types[0], entry.topic) for entry in self.registrations)

    def require_incomplete(self) -> None:
        """Refuse a registration that a running consumer would not see."""
        if self.complete:
            raise SettingsError(
                "the consumer is already running; register all handlers before it starts"
            )

    def add(
        self,
        kind: type | str,
        handler: Callable[..., Any],
        *,
        into: type | None,
        topic: str | None,
        timeout: Duration | None = None,
        time_limit: Duration | None = None,
        transaction: bool = True,
        inbox: bool = True,
    ) -> None:
        """Register the handler for a type name, or for a class's name and aliases."""
        self.require_incomplete()
        check_arguments(
            Handlers.add, SettingsError, kind=kind, into=into, topic=topic, timeout=timeout
        )
        check_arguments(Handlers.add, SettingsError, transaction=transaction, inbox=inbox)
        check_arguments(Handlers.add, SettingsError, time_limit=time_limit)
        timeout = _checked_limit("timeout", timeout)
        time_limit = _checked_limit("time_limit", time_limit)
        call = with_context(handler)
        names: tuple[str, ...]
        key_field = None
        if isinstance(kind, str):
            names = (kind,)
        else:
            declared = message_type(kind)
            if declared is None:
                raise SettingsError(
                    f"{kind.__name__} has no stable name; decorate it with "
                    '@message("...") or register the handler for a name'
                )
            names = declared.names
            into = into or kind
            topic = topic or declared.topic or None
            key_field = declared.key
        function = getattr(handler, "func", handler)  # a partial has no name of its own
        registration = Registration(
            types=names,
            topic=topic,
            key_field=key_field,
            handler=call,
            into=into,
            name=function_name(function),
            timeout=timeout,
            transaction=transaction,
            inbox=inbox,
            is_async=is_async(call),
            time_limit=time_limit,
            declared=_declared(into),
            codec=codec_of(into),
        )
        self.matcher.add(registration)
        self.registrations.append(registration)
        self.has_declarations |= registration.declared is not None
        if registration.codec is not None and registration.codec not in self.codecs:
            self.codecs.append(registration.codec)
        self.has_calls |= not transaction
        self.skips_inbox |= not inbox

    def of(self, message: Message, max_bytes: int = MAX_DECOMPRESSED) -> tuple[Handler, object]:
        """Return the message's handler and the decoded event.

        Raises UnknownType for a type or revision that a newer deployment may handle, and
        Undecodable for a payload that none can read.
        """
        registration = self.find(message) or self.refuse(message)
        return registration.handler, registration.decode(message, max_bytes)

    def refuse(self, message: Message) -> NoReturn:
        """Raise UnknownType for a message that no handler takes."""
        raise self.unknown_type(message)

    def unknown_type(self, message: Message) -> UnknownType:
        """Return the error for a message that no handler takes."""
        return self.matcher.unknown_type(message)

    def rename_task(self, task: TaskRules, name: str, message_type: str) -> None:
        """Change the name and the type of a task, and those of its hook."""
        self.require_incomplete()
        if task.hook_type is not None:
            hook = self.tasks[task.hook_type]
            self.rename_task(hook, name + HOOK_SUFFIX, message_type + HOOK_SUFFIX)
            task.hook_type = hook.message_type
        previous = task.message_type
        task.name, task.message_type = name, message_type
        if self.tasks.get(previous) is task:
            self.tasks[message_type] = self.tasks.pop(previous)
            registration = self.matcher.pop_task(previous)
            renamed = replace(registration, types=(message_type,))
            self.matcher.add(renamed)
            self.registrations[self.registrations.index(registration)] = renamed

    def lacks_task(self, message: Message) -> bool:
        """Return whether the message is the call of a task that only other workers may have."""
        return task_name(message.type) is not None and self.find(message) is None

    def name_and_timeout(self, message: Message) -> tuple[str, timedelta | None]:
        """Return the name of the message's handler, and the timeout it was registered with."""
        registration = self.find(message)
        return ("", None) if registration is None else (registration.name, registration.timeout)

    def names(self) -> dict[str, str]:
        """Return the name of the task or function that handles each type."""
        functions: dict[str, dict[str, None]] = {}
        for entry in self.registrations:
            for kind in entry.types:
                functions.setdefault(kind, {})[entry.name] = None
        names = {kind: ", ".join(functions[kind]) for kind in functions}
        return names | {kind: task.name for kind, task in self.tasks.items() if kind in names}

    def module_of(self, message_type: str) -> str | None:
        """Return the module of a task that is named after its function."""
        task = self.tasks.get(message_type)
        return None if task is None else task.module

    def type_of(self, message: Message) -> str:
        """Return the type for which the message's handler was registered."""
        registration = self.find(message)
        if registration is None or message.type in registration.types:
            return message.type
        return registration.types[0]

    def name_of(self, message: Message) -> str:
        """Return the name of the message's task or function."""
        header = self.name_headers.get(message.type)
        if header is not None and message.headers.get(header):
            return printable(message.headers[header])
        task = self.matcher.task_of(message)
        return task.name if task is not None else self.name_and_timeout(message)[0]

    def time_limits(self, default: timedelta | None) -> set[float]:
        """Return the time limits that apply to any handler, in seconds."""
        limits = (entry.time_limit or default for entry in self.registrations)
        return {limit.total_seconds() for limit in limits if limit is not None}

    def find(self, message: Message) -> Registration | None:
        """Return the message's handler and its options; None if no handler takes it."""
        match = self.matcher.match(message)
        return None if match is None else match.registration


def _declared(into: type | None) -> MessageType | None:
    declared = None if into is None else message_type(into)
    has_any = declared is not None and (declared.key or declared.version or declared.sensitive)
    return declared if has_any else None


def _checked_limit(name: str, given: Duration | None) -> timedelta | None:
    if given is None:
        return None
    limit = to_timedelta(name, given, SettingsError)
    check_span(name, limit, least=SHORTEST_TIMEOUT)
    return limit


def require_types(types: Sequence[object]) -> None:
    """Reject `@consumer.on` without parentheses, which would register nothing."""
    if not types or any(inspect.isroutine(event_type) for event_type in types):
        raise SettingsError("name the event types to handle: @consumer.on(OrderPlaced)")


def with_context(handler: Callable[..., Any]) -> Handler:
    """Return the handler as a function of an event and a context; reject what cannot be one."""
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise SettingsError(
            f"{handler.__name__} is a generator function and would never run; remove `yield`"
        )
    if accepts(handler, 2) and not _forwards_event_only(handler):
        return handler
    if not accepts(handler, 1):
        name = getattr(handler, "__name__", "the handler")
        raise SettingsError(
            f"{name}{_signature(handler)} cannot be a handler, which takes one or two arguments: "
            f"def {name}(event, context)"
        )
    return wraps(handler)(lambda event, _context: handler(event))


def function_name(function: object) -> str:
    """Return the name of a function, or of a callable object's class."""
    return getattr(function, "__name__", type(function).__name__)


def accepts(function: Callable[..., Any], count: int) -> bool:
    """Return whether it may be callable with this many arguments."""
    try:
        _signature(function).bind(*range(count))
    except ValueError:  # some C functions have no signature
        return True
    except TypeError:
        return False
    return True


def _signature(function: Callable[..., Any]) -> inspect.Signature:
    # A decorator may supply extra arguments, so the wrapped function is not inspected.
    return inspect.signature(function, follow_wrapped=False, **UNEVALUATED)


def _forwards_event_only(handler: Callable[..., Any]) -> bool:
    """Return whether only `*args` decorators surround a handler that takes no context."""
    inner = inspect.unwrap(handler, stop=lambda wrapper: not accepts(wrapper, 0))
    bound = int(inspect.ismethod(handler) and inner is not handler)
    return accepts(inner, bound + 1) and not accepts(inner, bound + 2)


def require_run(result: object) -> None:
    """Raise TypeError if a handler returned an awaitable or generator that would never run."""
    if isinstance(result, RetryAfter):  # returned by mistake
        raise result
    check_run(
        result,
        "handler",
        "a decorator of an async function must also be async, and await it",
    )


def is_async(handler: Handler) -> bool:
    """Return whether calling the handler returns an awaitable."""
    call = inspect.unwrap(handler, stop=inspect.iscoroutinefunction)
    return inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(
        getattr(call, "__call__", None)  # noqa: B004 - the method itself is inspected
    )


class _BaseBatchContext:
    __slots__ = ()
    each: Sequence[_BaseContext]

    def report_progress(self, text: str) -> None:
        """See `Context.report_progress`."""
        self.each[0].report_progress(text)

    def raise_if_cancelled(self) -> None:
        """See `Context.raise_if_cancelled`."""
        self.each[0].raise_if_cancelled()


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchContext(_BaseBatchContext, Generic[S]):
    """The open transaction and the messages, for a sync batch handler."""

    connection: S = field(repr=False)
    """The connection whose transaction commits all effects together with the inbox rows."""
    each: Sequence[Context[S]]
    """One context per event, in the same order, with its message, `idempotency_key` and `put`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncBatchContext(_BaseBatchContext, Generic[A]):
    """The open transaction and the messages, for an async batch handler."""

    connection: A = field(repr=False)
    """The connection whose transaction commits all effects together with the inbox rows."""
    each: Sequence[AsyncContext[A]]
    """One context per event, in the same order, with its message, `idempotency_key` and `put`."""


def _scope_of(context: Any) -> ContextScope | None:
    first = next(iter(getattr(context, "each", ())), context)
    return first._scope if isinstance(first, _BaseContext) else None  # noqa: SLF001


for _context in (Context, AsyncContext, BatchContext, AsyncBatchContext):
    guard_connection(_context, _scope_of)


class BatchHandler:
    """Wraps a batch handler so that it can also be called with a single event."""

    def __init__(self, handler: Callable[..., Any]) -> None:
        """Wrap a sync or async handler, and copy its metadata."""
        update_wrapper(self, handler)
        self._handler = with_context(handler)

    def __call__(self, event: object, context: Any) -> Any:
        """Handle one event, as a batch of one."""
        return self.call_batch([event], [context])

    def call_batch(self, events: Sequence[object], contexts: Sequence[Any]) -> Any:
        """Handle a batch of events."""
        return self._handler(events, batch_context(contexts))


def batch_context(contexts: Sequence[Any]) -> object:
    """Return the context of a batch handler, given those of its events."""
    kind = BatchContext if isinstance(contexts[0], Context) else AsyncBatchContext
    return kind(connection=contexts[0].connection, each=contexts)
