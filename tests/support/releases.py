"""The source code of earlier releases."""

import shutil
import subprocess
from pathlib import Path

from tests.support.servers import missing

ROOT = Path(__file__).parents[2]


def unpack_source(version, folder, *others):
    """Unpack a release's `src` and other paths from git into `folder`; return the path of `src`."""
    commit = (ROOT / "tests/compat/releases" / version / "COMMIT").read_text().strip()
    command = ["git", "archive", "--output", folder / "release.zip", commit, "src", *others]
    if subprocess.run(command, cwd=ROOT, check=False).returncode:
        missing(f"the git history with commit {commit}")
    shutil.unpack_archive(folder / "release.zip", folder)
    return folder / "src"
