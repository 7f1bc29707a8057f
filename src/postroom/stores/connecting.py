"""What the stores' pools share: the errors of a new connection, and the limit on their number."""

from collections.abc import Iterator
from contextlib import contextmanager

from postroom.errors import PostroomError


@contextmanager
def as_connection_error(*, unless: tuple[type[Exception], ...]) -> Iterator[None]:
    """Raise ConnectionError for any error but these and Postroom's own.

    A client can raise anything if a proxy closes the socket early, or replies in another protocol.
    """
    try:
        yield
    except Exception as error:
        if isinstance(error, (PostroomError, *unless)):
            raise
        raise ConnectionError(f"cannot connect: {type(error).__name__}: {error}") from error
