"""Build the wheel, and deploy each application of the README on it."""

import compileall
import shutil
import sys
import zipfile
from contextlib import contextmanager
from pathlib import Path

import pytest

import postroom
from postroom.lab.servers.postgresql import new_home
from tests.system.places.deployment import Deployment


@contextmanager
def public_folder():
    """Other users cannot enter the folders of pytest."""
    folder = new_home("places")
    folder.chmod(0o755)
    try:
        yield folder
    finally:
        shutil.rmtree(folder)


@pytest.fixture(scope="session")
def site():
    """The unpacked wheel; the dependencies are those of the tests."""
    from hatchling.builders.wheel import WheelBuilder  # noqa: PLC0415 - only soak tests need it

    with public_folder() as folder:
        builder = WheelBuilder(str(Path(postroom.__file__).parents[2]))
        (wheel,) = builder.build(directory=str(folder), versions=["standard"])
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(folder)
        compileall.compile_dir(folder, quiet=1)
        yield folder


@pytest.fixture(params=["tasks", "messages"])
def deployment(request, site):
    with public_folder() as root:
        deployment = Deployment(request.param, root, site)
        locate = "from importlib.util import find_spec; print(find_spec('postroom').origin)"
        assert str(site) in deployment.run(sys.executable, "-c", locate)
        yield deployment
        deployment.folder.chmod(0o755)
