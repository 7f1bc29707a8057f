"""Fill MySQL's tables, and count the rows that a query reads."""

NUMBERS = """(
    with digit (d) as (select * from json_table('[0,1,2,3,4,5,6,7,8,9]', '$[*]'
        columns (d int path '$')) as digits)
    select a.d * 1000 + b.d * 100 + c.d * 10 + e.d as n from digit a, digit b, digit c, digit e
) as numbers"""


async def rows_read(store):
    """Return how many index entries and rows the store's only connection has read."""
    status = "show session status where variable_name rlike '^Handler_(read|icp_attempts)'"
    rows = await store._pool.run(None, lambda tx: tx.fetch(status, {}))
    return sum(int(count) for _, count in rows)
