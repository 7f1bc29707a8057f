"""The small file system of the scenario `full-disk`."""

import shutil

import pytest

from postroom.lab.servers.small_disk import SmallDisk, unavailable


def test_the_disk_fills_although_a_server_writes_meanwhile(tmp_path, monkeypatch, request):
    if reason := unavailable():
        pytest.skip(reason)  # mounting needs root on Linux; the scenario is skipped too
    disk, disk_usage = SmallDisk(tmp_path), shutil.disk_usage
    request.addfinalizer(disk.remove)
    disk.start()

    def measure_then_write(path):
        usage = disk_usage(path)
        (tmp_path / "table").write_bytes(bytes(8192))
        return usage

    monkeypatch.setattr(shutil, "disk_usage", measure_then_write)

    disk.fill()

    assert disk_usage(tmp_path).free == 0
