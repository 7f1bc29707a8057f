"""Create Postroom's tables."""

from postroom.integrations.alembic import drop_tables, upgrade_tables

revision = "0001"
down_revision = None


def upgrade() -> None:
    upgrade_tables(version=10)


def downgrade() -> None:
    drop_tables()
