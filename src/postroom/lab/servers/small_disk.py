"""Mount a small file system in memory, which a scenario can fill."""

import errno
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from postroom.lab.servers.postgresql import own


class SmallDisk:
    """A tmpfs of 16 MiB on an empty folder."""

    def __init__(self, home: Path) -> None:
        """Use this folder; mounts nothing yet."""
        self.home = home
        self._filler = home / "filler"

    def start(self) -> None:
        """Mount it."""
        _run("mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", str(self.home))
        own(self.home)

    def fill(self) -> None:
        """Use up all free space."""
        try:
            self._filler.write_bytes(bytes(shutil.disk_usage(self.home).free))
        except OSError as error:
            if error.errno != errno.ENOSPC:  # a server may have taken some of the space meanwhile
                raise

    def free(self) -> None:
        """Release the space that `fill` took."""
        self._filler.unlink(missing_ok=True)

    def remove(self) -> None:
        """Unmount it, even if a server still has files open."""
        if self.home.is_mount():
            _run("umount", "--lazy", str(self.home))


def unavailable() -> str:
    """Return why this process cannot mount one, or an empty string."""
    with TemporaryDirectory() as folder:
        disk = SmallDisk(Path(folder))
        try:
            disk.start()
        except OSError, subprocess.CalledProcessError:
            return "mounting a tmpfs needs root on Linux"
        finally:
            disk.remove()
    return ""


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True)
