"""Prepare the text of messages and errors for a page; the templates escape it."""

import re

from postroom._internal.printable import encodable
from postroom._internal.redact import redacted
from postroom.errors import PostroomError
from postroom.store import consumer_of

_INIT = re.compile(r"`postroom (?:--outbox (\S+) )?init`")


def explanation(problem: PostroomError | str) -> str:
    """Return an error or a notice without passwords, and with Django's commands."""
    text = redacted(encodable(str(problem)))
    text = _INIT.sub("`python manage.py migrate`", text)
    return text.replace("`postroom ", "`python manage.py postroom ")


def place_of(route: str) -> str:
    """Return the name of the consumer or route where a message died."""
    consumer = consumer_of(route)
    return encodable(f"route {route}" if consumer is None else consumer)
