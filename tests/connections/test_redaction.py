"""No row of a database gets into what is logged or stored of an error."""

import logging
from datetime import timedelta
from io import StringIO
from typing import Any

import pytest

from postroom import events
from postroom.connections.failures.redaction import error_text, redact_error
from postroom.consumer.failures import reason_of
from postroom.message import Message
from postroom.observe.logs import LogObserver, handler
from tests.connections.client_groups import first_client_group

ORDER = "the order of ann"


async def fail(shop: Any) -> Exception:
    """Return the error of a row that is there already."""
    await shop.begin()
    await shop.order(ORDER)
    with pytest.raises(Exception, match=r"(?i)unique|duplicate entry") as caught:
        await shop.order(ORDER)
    await shop.rollback()
    return caught.value


@first_client_group
async def test_an_error_is_told_without_the_row(shop: Any) -> None:
    """In every client's words, in the reason that is stored and in the whole traceback."""
    written = StringIO()
    logger = logging.getLogger("discretion")
    logger.addHandler(handler(written))
    error = await fail(shop)
    wrapped = RuntimeError("the order failed")
    wrapped.__cause__ = ExceptionGroup("several", [error])

    for raised in (error, wrapped):
        LogObserver(logger)(
            events.HandlerFailed(
                consumer="billing",
                message=Message(id="m", type="t", payload=b""),
                error=reason_of(raised),
                attempt=1,
                delay=timedelta(0),
                exception=raised,
            )
        )

    told = written.getvalue()
    assert ORDER not in told
    assert told.count(f"{type(error).__qualname__}: ") >= 2
    assert error_text(error).splitlines()[0] in told.replace('\\"', '"')


def test_what_has_no_row_stays_itself() -> None:
    error = ValueError("no address")
    error.__cause__ = error

    assert redact_error(error) is error
    assert error_text(error) == "no address"
