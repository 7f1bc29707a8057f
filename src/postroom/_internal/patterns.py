"""The two pattern languages, and how to tell that one was written for the other.

Handlers and topics use AMQP's words. Routes, webhook endpoints and `--ignore` use globs.
"""

from collections.abc import Iterable
from fnmatch import fnmatchcase


def is_pattern(name: str) -> bool:
    """Return whether a handler's type or topic has `*` or `#` as a word between dots."""
    return not {"*", "#"}.isdisjoint(name.split("."))


def matches_pattern(pattern: str, name: str) -> bool:
    """Match as an AMQP topic exchange does: `*` is one word, and `#` any number of words."""
    words = name.split(".")
    positions = {0}
    for part in pattern.split("."):
        if part == "#" and positions:
            positions = set(range(min(positions), len(words) + 1))
        else:
            positions = {at + 1 for at in positions if at < len(words) and part in {"*", words[at]}}
    return len(words) in positions


def is_misspelled_pattern(name: str) -> bool:
    """Return whether a handler's type has a wildcard of globs or NATS, which is plain text here."""
    return any(word == ">" or ("*" in word and word != "*") for word in name.split("."))


def matches_glob(globs: Iterable[str], name: str) -> bool:
    """Return whether any glob matches; its `*` is any text, including dots."""
    return any(fnmatchcase(name, glob) for glob in globs)


def check_globs(about: str, globs: Iterable[str], error: type[Exception] = ValueError) -> None:
    """Raise `error` for a wildcard of AMQP or NATS, which a glob would take for plain text."""
    for glob in globs:
        words = ["*" if word in {"#", ">"} else word for word in glob.split(".")]
        corrected = ".".join(words)
        if corrected != glob:
            raise error(
                f"{about}: {glob!r} is not a pattern here; write {corrected!r}, in which * is any "
                "text, including dots. To match # or > itself, write [#] or [>]"
            )
