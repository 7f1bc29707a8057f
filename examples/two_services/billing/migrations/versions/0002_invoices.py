"""Create the table of invoices."""

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    op.create_table(
        "invoices",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("order_id", sa.String, nullable=False),
        sa.Column("customer", sa.String, nullable=False),
        sa.Column("gross_cents", sa.Integer, nullable=False),
    )


def downgrade() -> None:
    op.drop_table("invoices")
