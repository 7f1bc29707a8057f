"""Replaced workers leave their counts, and no files of their own."""

from contextlib import closing

from prometheus_client import CollectorRegistry
from prometheus_client.mmap_dict import MmapedDict, mmap_key
from prometheus_client.multiprocess import MultiProcessCollector

from postroom.observe.prometheus import forget_process


def test_the_counts_of_ended_workers_share_one_file(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    registry = CollectorRegistry()
    MultiProcessCollector(registry)
    for pid in (1, 2, 3):
        with closing(MmapedDict(tmp_path / f"counter_{pid}.db")) as values:
            values.write_value(mmap_key("calls", "calls_total", [], [], ""), 10 * pid, 0)

        forget_process(pid)

    assert registry.get_sample_value("calls_total") == 60
    assert len(list(tmp_path.iterdir())) == 1
