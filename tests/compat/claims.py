"""Store the claims of unique puts, live and expired."""

from datetime import timedelta
from uuid import UUID

from tests.compat import data
from tests.compat.data import HOUR, START

END = START + HOUR
"""The time at which the claim on `EXPIRED` has ended, and the others have not."""
WINDOW = timedelta(days=7)
VALUES = ("paid:7", "Köln 注文 📦", 2**40, UUID(int=0xABC))
EXPIRED = "expired"
QUERIES = {"claims": "select * from {}postroom_unique order by digest"}


class Shop:
    """Each method makes a unique put, and returns whether it wrote a message."""

    def __init__(self, database):
        self._begin = database.begin
        self._app = database.application()
        self._app.consumer("tasks", begin=database.begin, broker=None)
        self._remind = self._app.task(name="remind")(lambda: None)

    def put_event(self, value, **options):
        with self._begin() as connection:
            return bool(self._app.put(connection, data.ORDER, unique=value, **options))

    def put_dict(self, value, message_type="shop.größe"):
        with self._begin() as connection:
            return bool(self._app.put(connection, {}, type=message_type, unique=value))

    def defer(self, value):
        with self._begin() as connection:
            return bool(self._remind.using(unique=value).defer(connection))


async def fill(database):
    """Return the claims. Those of the dict and of the call have the default window."""
    shop = Shop(database)
    for value in VALUES:
        assert shop.put_event(value, unique_for=WINDOW)
    assert shop.put_event(EXPIRED, unique_for=END - START)
    assert shop.put_dict(VALUES[0])
    assert shop.defer(VALUES[0])
    return database.read_rows(QUERIES)
