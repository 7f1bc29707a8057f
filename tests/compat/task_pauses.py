"""Store the pause of a periodic task, and a run that an operator has triggered."""

from postroom.operations import Operations
from tests.compat import data
from tests.compat.ticks import Shop, utc

FIRST_TICKS = {"back_up": utc(0, day=2), "close-day": utc(12, 30), "count_stock": utc(13)}
_QUERIES = {"pauses": "select * from {}postroom_pause"}


async def fill(database):
    """Return the pause and the triggered run."""
    shop = Shop(database)
    await shop.run_until(FIRST_TICKS)
    operations = Operations(shop.app)
    await operations.pause(task="count_stock", actor="Zoë", reason="Inventur")
    await operations.trigger("count_stock", actor="Zoë")
    return database.read_rows(_QUERIES) | {"runs": await data.portable_entries(database.store)}
