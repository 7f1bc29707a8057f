"""Install the wheel and the sdist, each in a new environment, and run the README's example."""

import os
import re
import subprocess
import sys
import tomllib
import venv
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[1]
SOURCE = ROOT / "src" / "postroom"
EXAMPLE = re.compile(r'```python title="shop.py"\n(.*?)```\s+```console\n(.*?)```', re.DOTALL)
COMMAND = re.compile(r"^\$ (.+)\n", re.MULTILINE)
ENVIRONMENT = {
    name: value for name, value in os.environ.items() if not name.startswith(("POSTROOM", "PYTHON"))
}
ENVIRONMENT["PYTHONUNBUFFERED"] = "1"  # keeps the order of both streams, as a terminal does


def package_files(folder: Path) -> set[Path]:
    """Return a package's modules and data files, such as migrations and templates."""
    files = (path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    return {path for path in files if "__pycache__" not in path.parts}


def check(artifact: Path, version: str, folder: Path) -> None:
    """Exit with the reason unless the artifact is complete and works."""

    def run(*command: str | Path) -> str:
        return subprocess.check_output(command, cwd=folder, env=ENVIRONMENT, text=True)  # noqa: S603

    venv.create(folder / "venv", with_pip=True)
    python = folder / "venv/bin/python"
    install = [python, "-m", "pip", "--disable-pip-version-check", "--quiet", "install"]
    install += ["--constraint", ROOT / "requirements/pins.txt"]

    run(*install, artifact)
    (installed,) = folder.glob("venv/lib/*/site-packages/postroom")
    if absent := package_files(SOURCE) - package_files(installed):
        sys.exit(f"{artifact.name} lacks {', '.join(sorted(map(str, absent)))}")
    run(python, "-c", "import postroom; postroom.Postroom()")  # without any extra

    run(*install, f"{artifact}[cli,sqlalchemy]")
    program, console = EXAMPLE.search((ROOT / "README.md").read_text("utf-8")).groups()
    (folder / "shop.py").write_text(program, "utf-8")
    commands = " && ".join(COMMAND.findall(console))
    printed = run("sh", "-c", f". venv/bin/activate; ({commands}) 2>&1 || echo failed")
    if not fnmatchcase(printed, COMMAND.sub("", console).replace("...", "*")):
        sys.exit(f"With {artifact.name}, the README's example printed {printed!r}")
    if (printed := run(folder / "venv/bin/postroom", "--version")) != f"postroom {version}\n":
        sys.exit(f"With {artifact.name}, `postroom --version` printed {printed!r}")
    print(f"{artifact.name}: complete, and the README's example and the command line run")


if __name__ == "__main__":
    version = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
    for name in (f"postroom-{version}-py3-none-any.whl", f"postroom-{version}.tar.gz"):
        with TemporaryDirectory() as folder:
            check(ROOT / "dist" / name, version, Path(folder))
