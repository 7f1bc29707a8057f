"""A consumer whose database is MySQL or MariaDB."""

from contextlib import AsyncExitStack, asynccontextmanager

from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from postroom.connections import mysql_transactions
from tests.connections.mysql import mysql_place, result
from tests.consumer.postgresql import PostgresqlBilling

KINDS = (
    *("pymysql", "mysqldb", "async asyncmy", "async aiomysql"),
    *("connection pymysql", "session mysqldb", "async connection aiomysql"),
    "async session asyncmy",
)


@asynccontextmanager
async def mysql_billing(kind, server):
    client = kind.split()[-1]
    with mysql_place(server) as place:
        async with AsyncExitStack() as stack:
            if "connection" in kind or "session" in kind:
                awaited = "async" in kind
                engine = (place.async_engine if awaited else place.engine)(client, pool_size=8)
                stack.push_async_callback(lambda: result(engine.dispose()))
                sessions = (async_sessionmaker if awaited else sessionmaker)(engine)
                begin = sessions.begin if "session" in kind else engine.begin
            else:
                begin = mysql_transactions(lambda: place.connect(client))
                stack.callback(begin.close)
            billing = PostgresqlBilling(kind, place, begin)
            for part in (billing.store, billing.broker):
                await part.open()
                stack.push_async_callback(part.close)
            yield billing
