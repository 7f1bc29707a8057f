"""Postroom's task; as a program, it defers the backlog."""

from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from bench.apps.orm import Effect, sync_engine
from bench.apps.task_bodies import engine, is_sync, work, work_async, workload
from postroom import AsyncContext, Context, Postroom

app = Postroom.from_engine(engine)
app.consumer("tasks", broker=None, **workload.options)


def _insert(context: Context[Session], number: int) -> None:
    context.connection.add(Effect(n=number))


async def _insert_async(context: AsyncContext[AsyncSession], number: int) -> None:
    context.connection.add(Effect(n=number))


if workload.is_empty:
    task = app.task(name="work", transaction=False)(work if is_sync else work_async)
else:
    task = app.task(name="work")(_insert if is_sync else _insert_async)

if __name__ == "__main__":
    with Session(sync_engine(workload)) as session, session.begin():
        for number in range(workload.messages):
            task.defer(session, number=number)
