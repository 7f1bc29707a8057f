"""Handlers that call services which commit, and what a session's puts do at each kind of end.

docs/reference/api.md: "`rollback()`, `close()`, or `remove()` of the application's scoped session |
Discards the writes and puts since the last `commit()`, and nothing of another message in a batch"
docs/reference/api.md: "It raises, or is stopped | Everything is rolled back, including what it has
committed"
docs/reference/api.md: "Its `rollback()` does not undo what middleware has done before it, such as
setting a tenant."
docs/reference/api.md: "The consumer raises `SettingsError` at its start if `begin` yields a
connection instead of a session"
docs/explain/consumer.md: "If the handler then returns, the message counts as handled"
docs/guides/sqlalchemy.md: "Rolling back a savepoint discards the messages that were put inside it."
docs/guides/sqlalchemy.md: "The logger `postroom.outbox` then gets an error with the put's file and
line"
docs/reference/clients.md: "A commit or `rollback()` follows the put, or an exception ends its
caller | No record"
docs/reference/clients.md: "Explicit puts precede events collected at commit."

Expected output:

    a commit b: done notes ['a', 'b', 'middleware'], puts ['a', 'b']
    a commit b rollback c: done notes ['a', 'c', 'middleware'], puts ['a', 'c']
    a close b: done notes ['b', 'middleware'], puts ['b']
    begin a: done notes ['a', 'block', 'middleware'], puts ['block', 'a']
    a commit raise: stored notes [], puts []
    after_commit ran 4 times; notes ['a', 'b', 'c', 'middleware'], puts ['a', 'b', 'c']
    without the option: done duplicate notes ['a'], puts ['a']
    it warns: True
    a rollback: stored notes [], puts []
    a put after the handler: NoTransaction
    the option with a connection: SettingsError
    async return: done notes ['a', 'b'], puts ['a']
    async raise: stored notes [], puts []
    rows before the commit: 0
    savepoints: notes ['a', 'c'], puts ['a', 'c']
    collected: notes ['y', 'z'], puts ['explicit', 'z1', 'z2', 'y1', 'y2']
    Inbox.once after a failure: [True, False]
    commit, put, close: [('ERROR', True)] notes ['a'], puts []
    commit, put, rollback: [] notes ['a'], puts []
    commit, put, commit: [] notes ['a'], puts ['late']
    put, close: ['WARNING'] notes [], puts []
"""

import asyncio
import gc
import json
from contextlib import suppress

from shell import DEADLINE, logged, raised, sql
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from postroom import Inbox, Message, Postroom, events
from postroom.connections.sqlalchemy import begin_immediately
from postroom.errors import SettingsError
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.testing.delivering import deliver

engine = create_engine("sqlite:///shop.db")
begin_immediately(engine)
Sessions = sessionmaker(engine)
app = Postroom.from_engine(Sessions, broker="memory:")
observed, contexts = [], []
legacy = app.consumer("legacy", savepoint_commits=True)
plain = app.consumer("plain", observers=[observed.append])


class Model(DeclarativeBase):
    pass


class Note(Model):
    __tablename__ = "notes"
    name: Mapped[str] = mapped_column(primary_key=True)
    recorded = ()

    def pull(self):
        recorded, self.recorded = self.recorded, ()
        return recorded


def note(key):
    return Message(type="note", key=key, payload=b"{}")


def write(session, name):
    session.add(Note(name=name))
    app.put(session, note(name))


def committed():
    """Return the notes and the keys of the puts, and delete them."""
    notes = sql("shop.db", "select name from notes order by name")
    keys = sql("shop.db", "select key from postroom_outbox where route = 'default' order by seq")
    sql("shop.db", "delete from notes")
    sql("shop.db", "delete from postroom_outbox")
    return f"notes {notes}, puts {keys}"


@legacy.middleware
def audit(context):
    context.connection.execute(text("insert into notes values ('middleware')"))
    yield


@legacy.on("script", into=list)
@plain.on("script", into=list)
def run_script(steps, context):
    session = context.connection
    contexts.append(context)
    for step in steps:
        match step:
            case "commit" | "rollback" | "close":
                getattr(session, step)()
            case "raise":
                raise LookupError
            case "begin":
                with session.begin():
                    write(session, "block")
            case "listen":
                event.listen(session, "after_commit", lambda _: observed.append("after_commit"))
            case _:
                write(session, step)


def script(steps):
    return Message(type="script", payload=json.dumps(steps.split()).encode())


async def handlers():
    scripts = ["a commit b", "a commit b rollback c", "a close b", "begin a", "a commit raise"]
    for steps in scripts:
        print(f"{steps}:", *await deliver(legacy, script(steps)), committed())
    await deliver(legacy, script("listen a commit b commit c"))
    print("after_commit ran", observed.count("after_commit"), "times;", committed())

    message = script("a commit")
    print("without the option:", *await deliver(plain, message, message), committed())
    print("it warns:", any(isinstance(one, events.Warned) for one in observed))
    print("a rollback:", *await deliver(plain, script("a rollback")), committed())
    print("a put after the handler:", raised(contexts[-1].put, note("late")))

    refused = app.consumer("refused", begin=engine.begin, savepoint_commits=True)
    refused.on("script")(lambda _message, _context: None)
    try:
        await asyncio.wait_for(app.run_consumer(refused, asyncio.Event()), DEADLINE)
    except SettingsError:
        print("the option with a connection: SettingsError")


async def async_handlers():
    async_engine = create_async_engine("sqlite+aiosqlite:///shop.db")
    async with Postroom.from_engine(async_engine, broker="memory:") as shop:
        consumer = shop.consumer("async", savepoint_commits=True)

        @consumer.on("script", into=list)
        async def run(steps, context):
            context.connection.add(Note(name="a"))
            await context.put(note("a"))
            await context.connection.commit()
            context.connection.add(Note(name="b"))
            if steps:
                raise LookupError

        for steps in ["", "raise"]:
            print(
                f"async {steps or 'return'}:", *await deliver(consumer, script(steps)), committed()
            )
    await async_engine.dispose()


def producers():
    with Sessions.begin() as session:
        write(session, "a")
        with suppress(LookupError), session.begin_nested():
            write(session, "b")
            raise LookupError
        with session.begin_nested():
            write(session, "c")
        print(
            "rows before the commit:",
            session.scalar(text("select count(*) from postroom_outbox where key = 'c'")),
        )
    print("savepoints:", committed())

    outbox = SessionOutbox(app.store, routes=app.routes)
    outbox.collect(Note, Note.pull)
    with outbox.bind(sessionmaker(engine)).begin() as session:
        for name in ["z", "y"]:
            aggregate = Note(name=name)
            aggregate.recorded = (note(f"{name}1"), note(f"{name}2"))
            session.add(aggregate)
        app.put(session, note("explicit"))
    print("collected:", committed())

    inbox = Inbox(app.store, "own-loop")
    with suppress(LookupError), app.begin() as session, inbox.once(session, "m1"):
        raise LookupError
    firsts = []
    for _ in range(2):
        with app.begin() as session, inbox.once(session, "m1") as first:
            firsts.append(first)
    print("Inbox.once after a failure:", firsts)


def late_put(ending, *, commits_first=True):
    with Sessions() as session:
        if commits_first:
            session.add(Note(name="a"))
            session.commit()
        app.put(session, note("late"))
        if ending != "close":
            getattr(session, ending)()


def late_puts():
    cases = [("close", True), ("rollback", True), ("commit", True), ("close", False)]
    for ending, commits_first in cases:
        with logged("postroom.outbox") as records:
            late_put(ending, commits_first=commits_first)
            gc.collect()
        levels = [(one.levelname, "program.py" in one.getMessage()) for one in records]
        if not commits_first:
            levels = [level for level, _ in levels]
        print(f"{'commit, ' * commits_first}put, {ending}: {levels}", committed())


async def main():
    Model.metadata.create_all(engine)
    async with app:
        await app.store.migrate()
        await handlers()
        await async_handlers()
        producers()
        late_puts()


asyncio.run(main())
