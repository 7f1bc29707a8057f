"""Name relays. The name ends with the release, which a heartbeat has no other place for.

The `doctor` of 0.8 reports a generated name without that ending as a relay that is too old.
"""

from functools import cache
from importlib.metadata import version
from secrets import token_hex


def unique_name(prefix: str) -> str:
    """Return a name such as `mail-3fa9c210-v0.9`."""
    return f"{prefix}-{token_hex(4)}-v{_release()}"


@cache
def _release() -> str:
    return ".".join(version("postroom").split(".")[:2])
