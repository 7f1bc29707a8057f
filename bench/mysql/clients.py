"""The business transaction of the put benchmark, with asyncmy."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from bench import fixtures
from bench.mysql.database import MysqlDatabase
from bench.postgresql import clients

TABLES = (
    "create table customers (name varchar(64) primary key, city text not null)",
    "create table orders (number bigint primary key, customer text, amount text, placed_at text)",
    "create table `lines` (number bigint, line int, product int, primary key (number, line))",
    "create table products (number int primary key, stock int not null)",
    "insert into customers values "  # noqa: S608
    + ", ".join(f"('{fixtures.customer(n)}', 'Ghent')" for n in range(fixtures.CUSTOMERS)),
    "insert into products values " + ", ".join(f"({n}, 1000000000)" for n in range(1000)),  # noqa: S608
)


@asynccontextmanager
async def with_asyncmy(database: MysqlDatabase, size: int) -> AsyncIterator[clients.PlaceOrder]:
    """Use asyncmy."""
    find, order, lines, stock = clients.written(("%s", "%s", "%s", "%s"))
    lines = lines.replace("lines", "`lines`")
    async with AsyncExitStack() as stack:
        connections = [await stack.enter_async_context(database.connected()) for _ in range(size)]

        async def place(number: int, event: fixtures.OrderPlaced, put: clients.Put | None) -> None:
            connection = connections[number]
            one, other = clients.products(event)
            await connection.begin()
            async with connection.cursor() as cursor:
                await cursor.execute(find, [event.customer])
                await cursor.fetchone()
                await cursor.execute(order, clients.columns(event))
                await cursor.execute(lines, [event.number, one, event.number, other])
                await cursor.execute(stock, [one])
            if put is not None:
                await put(connection, event)
            await connection.commit()

        yield place
