"""Name relays. The name ends with the release, which a heartbeat has no other place for."""

import re
from functools import cache
from importlib.metadata import version
from secrets import token_hex

_WITH_RELEASE = re.compile(r"-[0-9a-f]{8}-v\d+\.\d+\Z")
_WITHOUT_RELEASE = re.compile(r"-[0-9a-f]{8}\Z")


def unique_name(prefix: str) -> str:
    """Return a name such as `mail-3fa9c210-v0.8`."""
    return f"{prefix}-{token_hex(4)}-v{_release()}"


def predates_broker_fields(name: str) -> bool | None:
    """Return whether 0.5 or older has generated the name; None if the application chose it."""
    if _WITH_RELEASE.search(name):
        return False
    return True if _WITHOUT_RELEASE.search(name) else None


@cache
def _release() -> str:
    return ".".join(version("postroom").split(".")[:2])
