"""Read and write the heartbeats of workers, and the requests to cancel their attempts."""

from collections.abc import Collection
from datetime import datetime

from postroom._internal.clock import nearest_moment
from postroom.abilities.workers import Worker, fingerprint
from postroom.errors import SchemaMismatch
from postroom.stores import worker_records
from postroom.stores.rows import storable
from postroom.stores.sql.dialect import Transaction


async def record(tx: Transaction, worker: Worker, forget: Collection[str]) -> dict[str, str]:
    """Write the heartbeat; return who has cancelled its running attempts."""
    values = {"name": worker.name, "report": worker_records.encode(worker)}
    if not await tx.change("change-worker", **values):
        await tx.change("add-worker", **values)
    await delete(tx, forget)
    requests = dict(await tx.rows("cancels", worker=worker.name))
    running = {fingerprint(attempt.message_id) for attempt in worker.running}
    for ended in sorted(requests.keys() - running):
        await tx.change("delete-cancel", worker=worker.name, fingerprint=ended)
        del requests[ended]
    return requests


async def delete(tx: Transaction, names: Collection[str]) -> None:
    """Delete the workers and their requests."""
    for name in sorted(names):
        await tx.change("delete-worker", name=name)
        await tx.change("delete-cancels", worker=name)


async def read(tx: Transaction, location: str) -> tuple[list[tuple[str, datetime]], datetime]:
    """Return each worker's JSON with the time of its heartbeat, and the store's time."""
    if not await tx.value("may-read-workers"):
        raise SchemaMismatch(
            f"{location} has no table for workers that this role may read: run `postroom init`, "
            "and grant select on it"
        )
    records = [(report, nearest_moment(seen_at)) for report, seen_at in await tx.rows("workers")]
    return records, nearest_moment(await tx.value("store-time"))


async def request_cancel(tx: Transaction, worker: str, message_id: str, actor: str) -> None:
    """Add the request, unless the attempt has one."""
    if not tx.single_writer:
        await tx.change("lock-leases")  # two operators may add it at once
    requests = dict(await tx.rows("cancels", worker=worker))
    attempt = fingerprint(message_id)
    if attempt not in requests:
        await tx.change("add-cancel", worker=worker, fingerprint=attempt, actor=storable(actor))
