"""A consumer's inbox retention and rate limit were key versions of the empty consumer."""

from postroom.stores.upgrade.plain_sql import PlainSql

_RATE = "\\x00rate:"


async def convert(database: PlainSql) -> None:
    """Fill the tables of retentions and rate limits."""
    where = f"{_is_reserved(database)} and version is not null"
    values = dict(await database.select("version", f"{database.column('key')}, version", where))
    rates = {key: values.pop(key) for key in list(values) if key.startswith(_RATE)}
    await database.fill(
        "retention", ({"consumer": key, "retention": value} for key, value in values.items())
    )
    await database.fill(
        "rate_limit",
        ({"consumer": key.removeprefix(_RATE), "reserved_until": at} for key, at in rates.items()),
    )


async def delete_old_rows(database: PlainSql) -> None:
    """Delete the reserved versions."""
    await database.delete("version", _is_reserved(database))


def _is_reserved(database: PlainSql) -> str:
    return f"consumer = {database.literal('')}"
