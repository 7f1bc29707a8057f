"""`Finding`: the result of every check and health rule."""

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal, Self

from postroom._internal import shell
from postroom.broker import BaseBroker
from postroom.diagnostics import Problem
from postroom.store import Store

Severity = Literal["problem", "warning", "note"]
CONSUMER_PATH = "MODULE:CONSUMER"
"""Stands for the import path of a consumer in a suggested command."""


@dataclass(frozen=True, slots=True)
class Program:
    """How a suggested command starts, such as `postroom --app shop:app`."""

    name: str = "postroom"
    has_application: bool = False
    """Whether it finds the consumers without their import paths."""

    def line(self, arguments: Sequence[str]) -> str:
        """Return the command line with these arguments."""
        words = list(arguments)
        if self.has_application and CONSUMER_PATH in words:
            index = words.index(CONSUMER_PATH)
            start = index - 1 if words[index - 1] == "--consumer" else index
            del words[start : index + 1]
        return " ".join([self.name, *words])


POSTROOM = Program()


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A detected problem and its fix."""

    about: str
    """What was checked, such as `store` or `consumer billing`."""
    problem: str
    fix: str = ""
    severity: Severity = "problem"
    """Only a `problem` fails a check."""
    command: tuple[str, ...] = ()
    """The arguments of a suggested command; in a `CheckReport` it is part of `fix` instead."""
    consumer: str | None = None
    """The name of the consumer that `MODULE:CONSUMER` stands for."""
    store: str | None = None
    """The URL of the database that the command must run on, if it is not the configured one."""
    route: str | None = None
    """The route of the dead or waiting messages that it is about; `inbox:NAME` for a consumer."""
    quoted: str = ""
    """The end of `problem` that quotes an error, which may contain a message's data."""
    refuses: bool = False
    """Whether a relay or consumer certainly does not work because of it."""

    def with_path(self, paths: Mapping[str, str]) -> Self:
        """Return it with its consumer's import path, if that is among these by name."""
        path = paths.get(self.consumer or "", CONSUMER_PATH)
        command = tuple(path if word == CONSUMER_PATH else word for word in self.command)
        return replace(self, command=command, fix=self.fix.replace(CONSUMER_PATH, path))

    def rendered(self, outbox: str | None = None, program: Program = POSTROOM) -> Self:
        """Return it with the command as text in `fix`, for this outbox."""
        if not self.command:
            return self
        if self.store is not None:
            line = shell.with_variable("POSTROOM_STORE", self.store, POSTROOM.line(self.command))
        elif outbox:
            line = program.line(["--outbox", outbox, *self.command])
        else:
            line = program.line(self.command)
        return replace(self, fix=f"{self.fix}: {line}" if self.fix else line, command=())

    def sentence(self, outbox: str | None = None, program: Program = POSTROOM) -> str:
        """Return it as one line."""
        text = f"{self.about}: {self.problem}" if self.about else self.problem
        return f"{text} ({fix})" if (fix := self.rendered(outbox, program).fix) else text


async def diagnosed(about: str, driver: Store | BaseBroker) -> AsyncIterator[Finding]:
    """Yield the problems that a driver finds on its own server."""
    for one in await driver.diagnose():
        yield from_driver(about, one)


def from_driver(about: str, problem: Problem) -> Finding:
    """Return a driver's problem as a finding."""
    severity: Severity = "warning" if problem.advisory else "problem"
    finding = Finding(about=about, problem=problem.problem, fix=problem.fix, severity=severity)
    return replace(finding, refuses=problem.refuses)
