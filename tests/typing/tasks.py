"""Tasks for mypy and pyright. Never run: an unused ignore comment is an error."""

from datetime import datetime
from typing import assert_type

from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
from sqlalchemy.orm import Session

from postroom import AsyncContext, Context, Message, Postroom
from postroom.integrations import django
from postroom.integrations.flask import FlaskPostroom


def sync_tasks(app: Postroom, session: Session) -> None:
    @app.task(transaction=False)
    def send(user_id: int, language: str = "en") -> str:
        return f"{user_id} {language}"

    @app.task
    def charge(context: Context[Session], order_id: str) -> None:
        send.defer(context, len(order_id))

    @app.periodic("0 3 * * *", timezone="Europe/Berlin")
    def close_day(at: datetime) -> None: ...

    @send.on_failure
    def report(error: str, user_id: int, language: str = "en") -> None: ...

    @charge.on_failure
    def cancel(context: Context[Session], error: str, order_id: str) -> None: ...

    @charge.on_failure  # type: ignore[arg-type]
    def wrong_hook(error: str, order_id: int) -> None: ...

    assert_type(send(7), str)
    assert_type(send.defer(session, user_id=7), tuple[Message, ...])
    send.using(delay="1h", key="7").defer(session, 7, "de")
    charge.defer(session, order_id="42")

    send.defer(session, user_id="7")  # type: ignore[call-overload]
    send.defer(session, user=7)  # type: ignore[call-overload]
    send.defer(session)  # type: ignore[call-overload]
    send.defer(user_id=7)  # type: ignore[call-overload]
    send.using(delay="1h").defer(session, "7")  # type: ignore[call-overload]
    send.using(countdown=3)  # type: ignore[call-arg]
    charge.defer(session, 42)  # type: ignore[call-overload]
    close_day.defer(session, at="today")  # type: ignore[call-overload]


async def async_tasks(app: Postroom, session: AsyncSession, connection: AsyncConnection) -> None:
    @app.task(key="user_id")
    async def send(context: AsyncContext[AsyncSession], user_id: int) -> None:
        await send.defer(context, user_id)

    send.defer(session, 7)
    await send.defer(connection, 7)
    send.defer(session, "7")  # type: ignore[call-overload]


def frameworks(postroom: FlaskPostroom, session: Session) -> None:
    @postroom.task
    def on_flask(user_id: int) -> None: ...

    @django.task(sensitive=True)
    def on_django(user_id: int) -> None: ...

    on_flask.defer(session, 7)
    on_django.defer(user_id=7)
    on_flask.defer(session, "7")  # type: ignore[call-overload]
    on_django.defer(user_id="7")  # type: ignore[call-overload]
