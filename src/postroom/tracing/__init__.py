"""Trace puts, sends and handlers with OpenTelemetry, if the application has configured it.

`tracer` finds the application's provider, without importing OpenTelemetry before it does.
"""

import sys
from typing import Any

from postroom.tracing.interface import NO_SPAN, ProcessSpan, Tracer, report

__all__ = ["NO_SPAN", "ProcessSpan", "Tracer", "tracer"]

_OFF = Tracer()


class _Lookup:
    """Caches the tracer of the global provider, which may be set at any time."""

    def __init__(self) -> None:
        self._known: tuple[object, Tracer] = None, _OFF

    def tracer(self) -> Tracer:
        """Return the tracer of the global provider; one that does nothing if there is none."""
        api = sys.modules.get("opentelemetry.trace")
        # The function is missing while another thread is still importing the module.
        if api is None or (get_provider := getattr(api, "get_tracer_provider", None)) is None:
            return _OFF
        try:
            provider = get_provider()
        except Exception as error:
            report(error)
            return _OFF
        known, found = self._known
        if provider is not known:
            found = _tracer_of(provider)
            self._known = provider, found
        return found


def _tracer_of(provider: Any) -> Tracer:
    try:
        from postroom.tracing.otel import tracer_of  # noqa: PLC0415 - an extra

        return tracer_of(provider) or _OFF
    except Exception as error:
        report(error)
        return _OFF


tracer = _Lookup().tracer
