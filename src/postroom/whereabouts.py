"""Optional store protocols that check whether a transaction is in the store's database."""

from typing import Protocol, runtime_checkable

from postroom.statement import Statement


def driver_of(store: object) -> str:
    """Return the name of the store's driver, which identifies the kind of database.

    Empty for a `Writer` that has no name.
    """
    name: str = getattr(store, "name", "")
    return name


@runtime_checkable
class Local(Protocol):
    """A store that can identify its database without querying it."""

    @property
    def path(self) -> object:
        """The database's location, for display."""
        ...

    def here(self) -> Statement:
        """Return the statement that affects 1 row in its database, 0 in others; changes nothing."""
        ...


@runtime_checkable
class Located(Protocol):
    """An open store that identifies its database by querying it."""

    async def located(self) -> Statement:
        """Return the statement that affects 1 row in its database, 0 in others; changes nothing."""
        ...
