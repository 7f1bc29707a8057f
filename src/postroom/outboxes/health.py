"""Combine the health of many outboxes, so that one that fails does not fail the process."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import timedelta

from postroom.observe.health import Health, Report, with_rejections
from postroom.outboxes.member import Member


class CombinedHealth(Health):
    """Ready while any outbox works; the problems of the others are warnings."""

    def __init__(
        self, members: Callable[[], Iterable[Member]], problems: Callable[[], Iterable[str]]
    ) -> None:
        """Combine these members; `problems` returns those of the discovery."""
        super().__init__()
        self._members = members
        self._problems = problems

    def report(self) -> Report:
        """Return the current health."""
        own = super().report()
        parts, live = dict(own.parts), own.live
        warnings = [*own.warnings, *self._problems()]
        outboxes: dict[str, tuple[str, ...]] = {}
        shared_rejections: list[str] = []
        tenant_rejections: list[str] = []
        for member in self._members():
            member.health.longest_handler = self.longest_handler
            member.health.longest_rejection = timedelta.max  # decided here, for all outboxes
            report = member.report()
            rejected = member.health._rejected(self.longest_rejection)  # noqa: SLF001
            for part in filter(report.parts.get, rejected):
                if member.name is None or part.startswith("route "):  # brokers are shared
                    shared_rejections.append(part)
                else:
                    tenant_rejections.append(f"outbox {member.name}: {part}")
            live = live and report.live
            notes = [note for note in report.warnings if note not in own.warnings]
            if member.name is None:
                parts |= report.parts
                warnings += notes
            elif report.parts:
                outboxes[f"outbox {member.name}"] = report.reasons
                warnings += (f"outbox {member.name}: {note}" for note in notes)
        if not outboxes and (problems := tuple(self._problems())):
            parts["discovery"] = tuple(f"has failed: {why}" for why in problems)
        failing = [f"{name}: {why}" for name in sorted(outboxes) for why in outboxes[name]]
        if not all(outboxes.values()):
            tenant_rejections = []  # a restart would interrupt the outboxes that work
            warnings += failing
            outboxes = {name: () for name, reasons in outboxes.items() if not reasons}
        combined = replace(
            own,
            parts=parts | outboxes,
            live=live,
            warnings=tuple(warnings),
            outbox_problems=(*own.outbox_problems, *failing),
        )
        return with_rejections(combined, sorted({*shared_rejections, *tenant_rejections}))
