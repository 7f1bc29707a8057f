"""The message for a task's `on_failure` hook, and what links it to its call."""

from uuid import UUID, uuid5

from postroom.consumer.task_rules import ERROR, HOOK_SUFFIX
from postroom.message import Limits, Message
from postroom.message.chain import CAUSATION, caused_by, chained, keeping_chain_headers
from postroom.policies.route import task_name
from postroom.store import Kept
from postroom.store.outcome import Dead
from postroom.store.tasks import TICK, DeadWithHook

CALL_KEY = "task-key"
"""The header with the call's key. A hook has no key, because its dead call may block that."""
CALL_EXPIRED = "task-expired"
"""The header of a hook whose call has expired."""
_MAX_ERROR = 1000
_HOOK_IDS = UUID("c1d4a7e2-3b58-4f96-8a0d-6e2f9b7c5d13")
"""The namespace of the ids of hooks. No release may change how they are computed."""


def hook_id(call: Message, number: int) -> str:
    """Return the id of the call's hook after `number` earlier ones; a failover keeps it."""
    return str(uuid5(_HOOK_IDS, f"{call.id}/{number}"))


def with_hook(dead: Dead, consumer: str, call: Message, message_id: str) -> DeadWithHook:
    """Return the call's outcome together with the message for its hook."""
    hook_type = hook_type_of(call.type)
    hook = Message(
        id=message_id, type=hook_type, topic=hook_type, payload=call.payload, headers=call.headers
    )
    with caused_by(call), keeping_chain_headers():
        hook = chained(hook, trace=True, max_header_bytes=Limits().max_headers_bytes)
    headers = {**hook.headers, ERROR: dead.error.partition("\n")[0][:_MAX_ERROR]}
    if dead.wait_reason == "expired":
        headers[CALL_EXPIRED] = "true"
    if TICK in call.headers:
        headers[TICK] = call.headers[TICK]
    if call.key is not None:
        headers[CALL_KEY] = call.key
    kept = Kept(consumer, hook.with_headers(headers))
    error = f"{dead.error}\non_failure was queued as {message_id}"
    return DeadWithHook(error, dead.blocks, dead.attempted, dead.wait_reason, message_id, hook=kept)


def hook_type_of(call_type: str) -> str:
    """Return the message type of a task's hook."""
    return call_type + HOOK_SUFFIX


def is_hook_type(message_type: str) -> bool:
    """Return whether this is the message type of some task's hook."""
    return (task_name(message_type) or "").endswith(HOOK_SUFFIX)


def call_id_of(message: Message) -> str | None:
    """Return the id of a hook's call; None for any other message."""
    return message.headers.get(CAUSATION) if is_hook_type(message.type) else None
