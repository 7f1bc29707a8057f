"""The consumer that `postroom consume` runs."""

from inspect import iscoroutinefunction
from typing import Any

from bench.workers import workload
from postroom import AsyncContext, Consumer, Context, Message, Postroom

_client = workload.client()
_options: dict[str, Any] = {
    "broker": None,
    "concurrency": workload.CONCURRENCY,
    "batch": int(workload.setting("BATCH")),
}

if workload.setting("CLIENT") == "django":
    from postroom.integrations.django import DjangoConsumer

    consumer = DjangoConsumer(workload.CONSUMER, **_options)
else:
    _store = Postroom.from_settings().store
    _begin = _client.own_begin if workload.setting("OWN_BEGIN") else _client.begin
    consumer = Consumer(workload.CONSUMER, begin=_begin, store=_store, **_options)


async def _handle_async(message: Message, context: AsyncContext[Any]) -> None:
    await _client.handle(context.connection, workload.number_in(message.payload))


def _handle(message: Message, context: Context[Any]) -> None:
    _client.handle(context.connection, workload.number_in(message.payload))


consumer.on(workload.TYPE)(_handle_async if iscoroutinefunction(_client.handle) else _handle)
