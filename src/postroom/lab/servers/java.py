"""Find and run the Java servers that `make servers` fetches from Maven."""

import os
import shutil
from pathlib import Path

from postroom.lab.servers.postgresql import ServerMissing

_JVM = (
    *("-Xms128m", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"),
    "-Djava.awt.headless=true",
)


def installed(pattern: str) -> Path | None:
    """Return the cached folder that holds a matching JAR file; None without it or without Java."""
    if shutil.which("java") is None:
        return None
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "postroom"
    jars = sorted(cache.glob(pattern))
    return jars[-1].parent if jars else None


def command(libraries: Path, *arguments: str) -> list[str]:
    """Return the command that runs Java with the JAR files of a folder."""
    program = shutil.which("java")
    if program is None:
        raise ServerMissing("`java` is not on the PATH: install Java 25")
    return [program, *_JVM, "-cp", f"{libraries}/*", *arguments]
