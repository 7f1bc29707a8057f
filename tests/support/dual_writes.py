"""Expect a finding of the check for dual writes."""

from contextlib import contextmanager

import pytest
from sqlalchemy.orm import Session

from postroom.testing.dual_writes import DualWriteDetector
from tests.integrations.conftest import Order
from tests.testing.services import reported

INSIDE = "is sent inside a transaction, whose rollback would not undo it"


@contextmanager
def finds(*expected, **options):
    """Expect a part of the source line, and the start of the text, for each finding."""
    with (
        pytest.raises(AssertionError, match=r"^dual writes") as caught,
        DualWriteDetector(**options),
    ):
        yield
    findings = reported(caught.value)
    assert len(findings) == len(expected), caught.value
    for (line, finding), (code, start) in zip(findings, expected, strict=True):
        assert code in line
        assert finding.startswith(start)


@contextmanager
def ordering(engine, order_id="1"):
    with Session(engine) as session, session.begin():
        session.add(Order(order_id))
        yield session
