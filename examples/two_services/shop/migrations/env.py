"""Run the migrations of the shop database."""

from alembic import context
from shop.database import Base, engine

from postroom.integrations.alembic import ignore_tables

with engine.connect() as connection:
    context.configure(
        connection,
        target_metadata=Base.metadata,
        include_name=ignore_tables(),  # or autogenerate would drop Postroom's tables
        transaction_per_migration=True,
    )
    with context.begin_transaction():
        context.run_migrations()
