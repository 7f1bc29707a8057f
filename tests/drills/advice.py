"""Steps that follow advice; each takes its command or its phrase from the advice's text."""

import re

from tests.support.manual import ROOT

_NAMES = {"billing:app": "shop:app", "billing:consumer": "shop:billing"}
"""The guides' consumer has an application of its own, and that of the drills does not."""
_SERVICES = {"run", "relay", "consume", "monitor"}
_APPLICATION = r"postroom (?:--app \S+ )?"


def section(anchor):
    """Return the text under a heading, such as `failover.md#what-to-set`, or of an alert."""
    page, _, name = anchor.rpartition("#")
    text = (ROOT / "docs/guides" / (page or "runbook.md")).read_text()
    _, *parts = re.split(r"(?m)^##+ (.+)\n", text)
    bodies = {
        heading.lower().replace(" ", "-"): body
        for heading, body in zip(parts[::2], parts[1::2], strict=True)
    }
    return bodies[name.lower()]


def _linked_section(system, anchor):
    own = section(system.alert)
    if anchor is None:
        return own
    assert f"({anchor})" in own, f"the section of {system.alert} has no link to {anchor}"
    return section(anchor)


def _commands(text):
    """Return the commands in backticks, on lines of their own, and at the end of a finding."""
    patterns = (
        r"`(postroom [^`]+)`",
        r"(?m)^(?:\$ )?(postroom [^#\n]+)",
        r"(?m)(?:\(|: )(postroom [^`()\n]+)\)$",
    )
    return [command.strip() for pattern in patterns for command in re.findall(pattern, text)]


def _follow(system, text, pattern, *, shows="", exit_code=0, **placeholders):
    commands = [each for each in _commands(text) if re.match(_APPLICATION + pattern, each)]
    assert commands, f"no `postroom {pattern}` in:\n{text}"
    arguments = commands[0].removeprefix("postroom ")
    for name, value in (_NAMES | placeholders).items():
        arguments = re.sub(rf"\b{name}\b", value(system) if callable(value) else value, arguments)
    name = re.match(rf"{_APPLICATION}(\S+)", commands[0])[1]
    if name in _SERVICES:
        system.start(name, arguments)
    elif "--watch" in arguments:
        system.start("watch", arguments)
        log = system.folder / "watch.log"
        system.until(lambda: re.search(shows, log.read_text()), f"{shows!r} in {arguments}")
        system.stop("watch")
    else:
        system.output = system.run(arguments, exit_code=exit_code)
        assert re.search(shows, system.output), f"postroom {arguments}\n{system.output}"


def printed(pattern, **options):
    """Run the command that starts with `pattern` in the finding of `status`."""
    return lambda system: _follow(system, system.finding, pattern, **options)


def runbook(pattern, *, via=None, **options):
    """Run the command that starts with `pattern` in the alert's section, or in one it links to.

    `shows` must match its output. Other options fill its placeholders, as `NAME="billing"` does.
    """
    return lambda system: _follow(system, _linked_section(system, via), pattern, **options)


def printed_sql(system):
    """Run the SQL statement in the finding of `status`."""
    system.sql(re.search(r"`(select [^`]+)`", system.finding)[1])


def by_hand(phrase, *steps, via=None):
    """Do what this phrase of the runbook or of the finding tells a person to do, or to expect."""

    def follow(system):
        text = _linked_section(system, via) + system.finding
        assert phrase in text, f"nothing says {phrase!r} in:\n{text}"
        for step in steps:
            step(system)

    return follow


def from_output(pattern):
    """Fill a placeholder with the first match in the output of the previous command."""
    return lambda system: re.search(pattern, system.output)[0]
