"""Write commands for the user's shell: a POSIX one, or PowerShell on Windows."""

import re
import shlex
import sys
from collections.abc import Iterable

_PLAIN_ON_WINDOWS = re.compile(r"[\w+=:./\\-]+")
_ESCAPED_IN_POWERSHELL = re.compile('[`$"\u201c-\u201e]')


def quote(word: str) -> str:
    """Return the word as one argument; control characters must not reach the terminal."""
    if sys.platform == "win32":
        return word if _PLAIN_ON_WINDOWS.fullmatch(word) else _powershell_string(word)
    if word.isprintable():
        return shlex.quote(word)
    encoded = word.encode(errors="surrogateescape")
    return "$'" + "".join(f"\\x{byte:02x}" for byte in encoded) + "'"  # for Bash and Zsh


def join(words: Iterable[str]) -> str:
    """Return the command line with these words."""
    return " ".join(map(quote, words))


def with_variable(name: str, value: str, command: str) -> str:
    """Return a line that sets an environment variable for this command alone."""
    if sys.platform == "win32":
        return f"powershell {{ $env:{name}={_powershell_string(value)}; {command} }}"
    return f"{name}={quote(value)} {command}"


def _powershell_string(text: str) -> str:
    """Use double quotes, because cmd.exe then reads most strings alike."""
    escaped = _ESCAPED_IN_POWERSHELL.sub(r"`\g<0>", text)
    parts = (
        character if character.isprintable() else f"$([char]::ConvertFromUtf32({ord(character)}))"
        for character in escaped
    )
    return f'"{"".join(parts)}"'
