"""Escape the characters of a text that a database, a log or an HTTP response would refuse."""

_LONGEST_REASON = 4000


def encodable(text: str) -> str:
    """Escape NUL and lone surrogates, which databases and HTTP responses refuse."""
    return text.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode("utf-8")


def printable(text: str) -> str:
    """Return the text in a form that any database or log accepts.

    NUL and lone surrogates become backslash escapes, and very long texts are truncated, so that
    recording an error never fails because of its text.
    """
    safe = encodable(text)
    if len(safe) <= _LONGEST_REASON:
        return safe
    return f"{safe[:_LONGEST_REASON]}… ({len(safe)} characters)"
