"""Which of several installed RabbitMQ servers is started."""

import os

import pytest

from postroom.lab.servers import rabbitmq


def install(folder):
    """Create a start script as packages do: a link in `bin` to a wrapper beside the script."""
    scripts = folder / "lib/rabbitmq/sbin"
    scripts.mkdir(parents=True)
    for name in ("rabbitmq-server", "wrapper"):
        (scripts / name).touch(0o755)
    (folder / "bin").mkdir()
    (folder / "bin/rabbitmq-server").symlink_to(scripts / "wrapper")
    return (scripts / "rabbitmq-server").resolve()


@pytest.fixture
def fetched(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return install(tmp_path / "postroom/rabbitmq-server-4.2")


def test_the_fetched_one_comes_before_the_systems(fetched, monkeypatch):
    monkeypatch.setenv("PATH", "/usr/sbin:/sbin")

    assert rabbitmq.installed() == fetched


@pytest.mark.usefixtures("fetched")
def test_one_that_was_added_to_the_path_comes_first(tmp_path, monkeypatch):
    chosen = install(tmp_path / "chosen")
    monkeypatch.setenv("PATH", f"/usr/sbin:{tmp_path}/chosen/bin")

    assert rabbitmq.installed() == chosen
