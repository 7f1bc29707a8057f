"""The registry of a consumer's handlers."""

import copy
import inspect
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, NoReturn

from postroom._internal.arguments import check_arguments
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom._internal.printable import printable
from postroom.codecs.foreign import MAX_DECOMPRESSED
from postroom.codecs.revisions import known_revision
from postroom.codecs.serializers import codec_of
from postroom.connections.handlers.call_scope import OpenCall, no_call_sessions
from postroom.consumer.handler_functions import function_name, is_async, with_context
from postroom.consumer.matching import Matcher
from postroom.consumer.registration import Handler, Registration
from postroom.consumer.task_rules import HOOK_SUFFIX, TaskRules
from postroom.errors import SettingsError, UnknownType
from postroom.message import Codec, Message, MessageType, message_type
from postroom.policies.route import task_name

Middleware = Callable[[Any], object]
SHORTEST_TIMEOUT = timedelta(milliseconds=1)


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

    def with_inbox_for(self, needs_inbox: Callable[[Message], bool]) -> Handlers:
        """Return the same handlers, with inbox rows for these messages despite `inbox=False`."""
        handlers = copy.copy(self)
        handlers._needs_inbox = needs_inbox  # noqa: SLF001 - a copy of this object
        return handlers

    def without_inbox(self) -> Handlers:
        """Return the same handlers with `inbox=False`."""
        handlers = copy.copy(self)
        handlers.skips_inbox = True
        handlers.registrations = [replace(entry, inbox=False) for entry in self.registrations]
        handlers.matcher = Matcher(self.tasks)
        handlers.matcher.prefix = self.matcher.prefix
        for registration in handlers.registrations:
            handlers.matcher.add(registration)
        return handlers

    def without_ticks(self) -> Handlers:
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

    def of_tenant(self, tenant: str) -> Handlers:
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
        exact: bool = False,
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
            exact=exact,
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

    def revision_of(self, message_type: str) -> int:
        """Return the revision of the class that reads this type."""
        classes = (entry.into for entry in self.matcher.handlers_of(message_type))
        return min((known_revision(cls, message_type) or 1 for cls in classes), default=1)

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
