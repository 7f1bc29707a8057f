"""Refuse servers that are older than a driver supports."""

import re

from postroom.errors import BrokerUnavailable

_VERSION = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})")


def check_version(
    place: str, product: str, found: str, minimum: tuple[int, int], *, needed_by: str = "Postroom"
) -> None:
    """Raise BrokerUnavailable if `found` is below the minimum; an unreadable version passes."""
    match = _VERSION.match(found)
    if match and (int(match[1]), int(match[2])) < minimum:
        raise BrokerUnavailable(
            f"{place} uses {product} {found[:40]}, but {needed_by} needs "
            f"{minimum[0]}.{minimum[1]} or newer: upgrade {product}"
        )
