"""A journal stays readable when its process is killed in the middle of a write."""

from pathlib import Path

from postroom.lab.journal import Journal, JournalReader


def test_a_line_that_a_kill_has_cut_costs_no_other(tmp_path: Path) -> None:
    path = tmp_path / "relay-1.jsonl"
    reader = JournalReader(path)
    Journal(path).write("first")
    with path.open("ab") as file:
        file.write(b'{"t": 1, "pid": 7, "ev')

    before = [record["event"] for record in reader.records()]
    Journal(path).write("second")

    assert before == ["first"]
    assert [record["event"] for record in reader.records()] == ["first", "second"]
