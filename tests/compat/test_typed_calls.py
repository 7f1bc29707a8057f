"""A release's calls reach their functions with their types, and new ones are stored as before."""

from tests.compat import data, databases, typed_calls
from tests.compat.cases import assert_written_as_released
from tests.compat.data import START
from tests.compat.databases import SQLITE
from tests.compat.recordings import each_release_with_older_in_soak
from tests.compat.typed_calls import FILES, LOCAL_TIME, MANY_PATCHES, PAYMENT, UNTYPED, Shop


@each_release_with_older_in_soak("sqlite-typed-calls.sql")
async def test_released_calls_reach_their_functions_with_their_types(release):
    async with databases.restored(release, "typed-calls", SQLITE, now=START) as database:
        shop = Shop(database)
        await data.consume_until(shop.consumer)

    assert sorted(shop.calls, key=repr) == [
        ("attach", 7, FILES, {"at": LOCAL_TIME}),
        ("audited", ("acme",), {"order": 7}),
        ("bill", "acme", 7),
        ("cleanup", 30),
        ("namesake.cleanup", 90),
        ("note", UNTYPED),
        ("pay", *PAYMENT),
        ("update", [{"name": "Ada"}, {"city": None}]),
        ("update", [{"name": "Zoë"}] * MANY_PATCHES),
    ]


async def test_typed_calls_are_stored_as_released():
    await assert_written_as_released("typed-calls", SQLITE, typed_calls.fill)
