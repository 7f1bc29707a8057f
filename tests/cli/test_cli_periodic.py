"""`trigger`, and `pause` and `resume` of a periodic task."""

import sys

YEARLY = """
from postroom import Postroom

app = Postroom.from_url("sqlite:///yearly.db", broker="memory:")
runs = []

@app.periodic("0 3 1 1 *", missed="skip")
def close_year():
    runs.append(1)
"""


def test_a_paused_task_can_be_triggered_without_its_code(empty_shop, monkeypatch):
    (empty_shop.path / "yearly.py").write_text(YEARLY)
    monkeypatch.syspath_prepend(empty_shop.path)

    def with_app(*words):
        return empty_shop.cli("--app", "yearly:app", *words)

    def without_app(*words):
        return empty_shop.cli(*words, POSTROOM_STORE="sqlite:///yearly.db")

    assert with_app("init").code == with_app("run", "--until-empty").code == 0

    assert without_app("pause", "--task", "close_year").code == 0
    assert "paused" in without_app("status").out
    assert without_app("trigger", "close_year").code == 0
    assert "close_year" in without_app("trigger", "close_yaer").err
    with_app("run", "--until-empty")
    assert without_app("resume", "--task", "close_year").code == 0

    assert sys.modules.pop("yearly").runs == [1]
    assert "paused" not in without_app("status").out
