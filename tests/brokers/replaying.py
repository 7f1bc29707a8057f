"""Replay the dead letters of an open broker, as `postroom dead replay` does."""

from postroom import Postroom, Settings
from postroom.operations import Operations, Selection


async def replay_billing(broker, *, limit, dry_run=False):
    async with Postroom(Settings(store="memory:", broker="memory:"), observers=()) as postroom:
        postroom.brokers = {"default": broker}
        change = Operations(postroom).replay_dead(
            Selection(consumer="billing"), limit=limit, allow_duplicates=True
        )
        return (await (change.preview() if dry_run else change.apply(actor="test"))).count
