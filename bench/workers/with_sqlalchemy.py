"""The sync handler with SQLAlchemy's ORM, on psycopg."""

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from bench.workers.workload import CLAIM, CONCURRENCY, number_in, setting

_URL = make_url(setting("URL")).set(drivername="postgresql+psycopg")
engine = create_engine(_URL, pool_size=CONCURRENCY, max_overflow=0)
begin = sessionmaker(engine).begin


class _Model(DeclarativeBase):
    pass


class _Effect(_Model):
    __tablename__ = "effect"

    n: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)


def handle(session: Session, number: int) -> None:
    """Insert one row."""
    session.add(_Effect(n=number))


def handle_job(number: int) -> None:
    """Handle a queue's job, in a session of its own."""
    with begin() as session:
        handle(session, number)


def claim_jobs() -> None:
    """Run one thread of the hand-written worker."""
    claim = text(CLAIM)
    while True:
        with begin() as session:
            body = session.scalar(claim)
            if body is not None:
                handle(session, number_in(body))
