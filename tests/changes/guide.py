"""Read the procedures of the guide, and carry out their steps as a person would."""

import re

from tests.support.manual import ROOT

PAGE = ROOT / "docs/guides/changing.md"

_ROLES = r"((?:workers|relays|producers)(?: and (?:workers|relays|producers))?)"
COMMAND = r"`((?:postroom|psql) [^`]+)`"


def sections(page=PAGE):
    """Return the numbered steps under each heading below the title."""
    text = re.sub(r"(?ms)^```.*?^```", "", page.read_text())
    _, *parts = re.split(r"(?m)^##+ (.+)\n", text)
    return {
        heading: re.findall(r"(?m)^\d+\. (.+(?:\n +\S.*)*)", body)
        for heading, body in zip(parts[::2], parts[1::2], strict=True)
    }


def follow(heading, system, phrases=None, *, page=PAGE):
    """Run the commands and the known phrases of each step, in the order of the text.

    `phrases` maps further patterns to functions of their groups. A step without any fails.
    """

    def follow_steps(first, last, other):
        run(sections()[other][int(first) - 1 : int(last)])

    def for_roles(action):
        return lambda roles: [action(role) for role in roles.split(" and ")]

    actions = {
        COMMAND: system.run,
        rf"stop the {_ROLES}": for_roles(system.stop),
        rf"(?<!not )start the {_ROLES}": for_roles(system.start),
        rf"deploy the {_ROLES}": for_roles(system.deploy),
        r"follow steps (\d) to (\d) of \[(.+?)\]": follow_steps,
        r"fix the failing messages": system.fix_handlers,
        r"wait five seconds": system.wait_for_pause,
        r"wait until the route `(\S+)` is drained": system.wait_until_drained,
        r"wait until the consumers have caught up(?! with)": system.wait_until_caught_up,
        r"have no waiting or held messages": system.wait_until_none_stored,
        r"once `(\S+)` has no scheduled or dead messages": system.wait_until_unused,
        r"remove [^,]+ from the code": system.next_release,
    } | (phrases or {})

    def run(steps):
        for step in steps:
            found = [
                (match, action)
                for pattern, action in actions.items()
                for match in re.finditer(pattern, step, re.IGNORECASE)
            ]
            assert found, f"no test carries out this step: {step}"
            for match, action in sorted(found, key=lambda each: each[0].start()):
                action(*match.groups())

    steps = sections(page)[heading]
    assert steps, f"{heading} has no numbered steps"
    run(steps)
