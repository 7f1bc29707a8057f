"""The workers: what they are running, their processes, and the counts of each task or type."""

from starlette.responses import Response

from postroom.consumer.skip_advice import total_skips
from postroom.errors import InvalidOperation
from postroom.operations.changes.cancel import find_attempts
from postroom.operations.changes.pause import read_pauses
from postroom.operations.handlers import handler_summaries
from postroom.operations.running import cancel_effects, read_workers, running_messages
from postroom.operations.sources import Sources
from postroom.web.context import Context


async def workers(context: Context) -> Response:
    """List the running attempts, the tasks and types, and the processes."""
    target = await context.target()
    sources = await Sources(target.postroom, target.consumers).open()
    records = await read_workers(sources)
    processes = [worker for _, worker in records]
    skipped = [
        (consumer, total)
        for consumer in sorted({worker.consumer for worker in processes})
        for total in total_skips(worker for worker in processes if worker.consumer == consumer)
    ]
    return context.render(
        "workers.html",
        skipped=skipped,
        pauses=await read_pauses(sources),
        attempts=running_messages(processes),
        handlers=await handler_summaries(sources, records),
        workers=sorted(processes, key=lambda worker: (not worker.is_alive, worker.consumer)),
        warnings=sources.notices,
    )


async def cancel(context: Context) -> Response:
    """Ask for a confirmation, then cancel a running attempt and show the result."""
    context.require_operator()
    message_id, consumer = context.text("id"), context.text("consumer")
    if message_id is None or consumer is None:
        raise InvalidOperation("cancel needs id and consumer")
    target = await context.target()
    operations = context.operations(target)
    if context.posted:
        result = await operations.cancel(
            message_id,
            actor=f"web:{context.user.name}",
            consumer=consumer,
            consumers=target.consumers,
        )
        return context.render("cancel.html", id=message_id, result=result, attempts=())
    sources = await Sources(target.postroom, target.consumers).open()
    requests = await find_attempts(sources, message_id, consumer)
    attempts = [request.attempt for request in requests if request.attempt]
    workers = [worker for _, worker in await read_workers(sources)]
    effects = cancel_effects(attempts[0], workers) if attempts else ""
    return context.render(
        "cancel.html", id=message_id, result=None, attempts=attempts, effects=effects
    )
