"""A savepoint context manager that works with every client library."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

_NAME = "lab_part"


@contextmanager
def part(run: Callable[[str], object]) -> Iterator[None]:
    """Set a savepoint for the block, and roll back to it if the block raises."""
    run(f"SAVEPOINT {_NAME}")
    try:
        yield
    except BaseException:
        run(f"ROLLBACK TO {_NAME}")
        run(f"RELEASE {_NAME}")
        raise
    run(f"RELEASE {_NAME}")
