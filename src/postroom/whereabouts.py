"""Whether a transaction is in the database of a store; offered by stores that can tell."""

from typing import Protocol, runtime_checkable

from postroom.statement import Statement


def driver_of(store: object) -> str:
    """Return the name of the store's driver, which tells the kind of its database.

    Empty for one that only writes SQL and has no name.
    """
    name: str = getattr(store, "name", "")
    return name


@runtime_checkable
class Local(Protocol):
    """A store that knows where its database is without asking it."""

    @property
    def path(self) -> object:
        """Where, for people."""
        ...

    def here(self) -> Statement:
        """Return the statement that affects 1 row in its database, 0 in others; changes nothing."""
        ...


@runtime_checkable
class Located(Protocol):
    """An open store that asks its database where that is."""

    async def located(self) -> Statement:
        """Return the statement that affects 1 row in its database, 0 in others; changes nothing."""
        ...
