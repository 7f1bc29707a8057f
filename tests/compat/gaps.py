"""Store the audit records of gaps: one that is cleared, one that is open, and a possible one."""

import json
from dataclasses import replace

from postroom import Postroom, Settings
from postroom.broker import Gap
from postroom.brokers.memory import MemoryBroker
from postroom.store import gap_log
from tests.compat import data
from tests.support.waiting import until

CLEARED = Gap(group="billing", topic=data.TOPIC, log='Protokoll "注文"', start=3, end=7)
OPEN = replace(CLEARED, start=5, end=2**40)
POSSIBLE = replace(CLEARED, log="partition 1", start=0, end=2, is_certain=False)


class _ReportingBroker(MemoryBroker):
    record_gap = None

    def report_gaps(self, _group, record):
        self.record_gap = record


async def clear(database, gap):
    await gap_log.write_gap(database.store, gap_log.CLEARED, gap, actor="Zoë")


async def fill(database):
    """Return the audit records. Their details are parsed, because a release may add members."""
    broker = _ReportingBroker()
    app = Postroom(Settings(), store=database.store, broker=broker, observers=[])
    billing = data.consumer("billing", database.store, database.begin, [])
    async with data.opened(broker), app.running_consumer(billing):
        record_gap = await until(lambda: broker.record_gap)
        await record_gap(CLEARED)
        await clear(database, CLEARED)
        await record_gap(OPEN)
        await record_gap(POSSIBLE)
    return {
        "audit": [
            [record.action, record.actor, record.count, json.loads(record.detail)]
            for record in await app.store.audit(limit=100)
        ]
    }
