"""The application's own tables, which include a hand-written outbox."""

from sqlalchemy import (
    Column,
    Double,
    Engine,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    String,
    Table,
    create_engine,
)

from bench.wide.rows import Arguments, run_python

_metadata = MetaData()
EFFECT = Table("effect", _metadata, Column("n", Integer, primary_key=True), Column("at", Double))
BY_HAND = Table(
    "by_hand",
    _metadata,
    Column("n", Integer, primary_key=True),
    Column("id", String(36), unique=True),
    Column("type", String(100)),
    Column("k", String(100)),
    Column("payload", LargeBinary(2**24)),
    Column("sent", Integer),
    Index("pending", "sent", "n"),
)
INSERT_EFFECT = "insert into effect (at) values (0)"


def create(given: Arguments) -> Engine:
    """Create these tables and Postroom's; return an engine with SQLAlchemy's defaults."""
    run_python("-m", "postroom", "--app", "bench.wide.shop:app", "init")
    engine = create_engine(given.engine_url())
    _metadata.create_all(engine)
    return engine
