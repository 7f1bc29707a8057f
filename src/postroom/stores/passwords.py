"""Get the password of a new connection, which may be a token that expires."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from postroom._internal.redact import redacted

Password = str | Callable[[], str | Awaitable[str]]
"""A password, or a function that returns one for each new connection."""


class Login(str):  # noqa: SLOT000 - it has an attribute
    """A callback's password with its user, for a vault that issues both; empty keeps the URL's."""

    user = ""


class UrlWithLogin(str):  # noqa: SLOT000 - it has an attribute
    """A store's URL that carries a `LoginSource` through the settings."""

    login: LoginSource


@dataclass(frozen=True, slots=True)
class LoginSource:
    """A password callback that must be called before connecting, because it may name the user."""

    fetch: Callable[[], tuple[str, str]]
    """Returns the user and the password; an empty one leaves that of the URL in effect."""

    def __call__(self) -> Login:
        """Return the current credentials."""
        user, password = self.fetch()
        login = Login(password)
        login.user = user
        return login


async def resolve(password: Password, invalid: Callable[[str], Exception]) -> str:
    """Return the password. A function runs in a thread, because token clients block.

    Raises ConnectionError if the function fails, and `invalid` if it returns no text.
    """
    if isinstance(password, str):
        return password
    try:
        found: object = await asyncio.to_thread(password)
        if inspect.isawaitable(found):
            found = await found
    except Exception as error:
        raise ConnectionError(
            f"the password callback raised {type(error).__name__}: {redacted(str(error))}"
        ) from error
    if not isinstance(found, str):
        raise invalid(f"the password callback returned {type(found).__name__}, not str")
    return found
