"""A database clock that differs from the local one."""

from datetime import timedelta

import pytest

from postroom._internal.clock import SystemClock

HOUR = timedelta(hours=1)
either_way = pytest.mark.parametrize("shift", [HOUR, -HOUR], ids=["behind", "ahead"])
"""The ids describe the local clock."""


class ShiftedClock(SystemClock):
    def __init__(self, shift):
        self.shift = shift

    def now(self):
        return super().now() + self.shift
