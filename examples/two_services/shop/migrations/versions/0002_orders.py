"""Create the table of orders."""

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    op.create_table(
        "orders",
        sa.Column("id", sa.String, primary_key=True),
        sa.Column("customer", sa.String, nullable=False),
        sa.Column("net_cents", sa.Integer, nullable=False),
    )


def downgrade() -> None:
    op.drop_table("orders")
