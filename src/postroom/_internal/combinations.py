"""Warn about options of which one silently cancels the guarantee of another."""

import logging
from functools import cache

_log = logging.getLogger("postroom")


@cache  # routes and consumers are copied, for example for each tenant
def warn_once(about: str, problem: str, fix: str) -> None:
    """Log a warning about a declaration, which has no observers yet."""
    _log.warning("%s: %s; %s", about, problem, fix)
