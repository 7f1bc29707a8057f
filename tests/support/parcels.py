"""A model that records events."""

from dataclasses import dataclass

from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from postroom import message


@message("shop.shipped", key="order")
@dataclass(frozen=True)
class Shipped:
    """What the second handler puts, in ways that know nothing of its context."""

    order: str
    way: str


class Model(DeclarativeBase):
    """The root of the tables."""


class Parcel(Model):
    """An object that records an event."""

    __tablename__ = "parcels"
    order: Mapped[str] = mapped_column(primary_key=True)

    def pull_events(self) -> list[object]:
        """Return what has happened, once."""
        happened: list[object] = (
            [] if getattr(self, "told", False) else [Shipped(self.order, "recorded")]
        )
        self.told = True
        return happened
