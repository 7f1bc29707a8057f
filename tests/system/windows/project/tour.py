"""Run every command that ends by itself, in one interpreter: a start under Wine is slow."""

import io
import sys
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path

import shop

from postroom.cli.main import app
from postroom.codecs import encode

UUID4 = "7f3a9c1e-52b4-4d6a-9e0f-1c2d3e4f5a6b"  # read as a UUIDv7, it is from the year 6402


def postroom(line, *, codes=(0,)):
    """Return what the command writes to a pipe, as UTF-8."""
    sys.argv = ["postroom", "--debug", "--app", "shop:app", *line.split()]
    pipe = io.TextIOWrapper(io.BytesIO(), write_through=True)
    code = None
    with redirect_stdout(pipe):
        try:
            app()
        except SystemExit as ending:
            code = ending.code
    output = pipe.buffer.getvalue().decode()
    assert code in codes, (line, code, output)
    return output


postroom("init")
postroom("topology --apply")
order = replace(encode(shop.OrderPlaced("Łódź")), id=UUID4)
shop.commit(lambda session: shop.app.put(session, order))
shop.commit(lambda session: shop.print_label.defer(session, city="Łódź"))
assert "billed Łódź" in postroom("run --until-empty --timeout 3m")
postroom("trigger close_books")
assert "closed the books" in postroom("run --until-empty --timeout 3m")

assert "Łódź" in postroom("find --key Łódź")
assert "Łódź" in postroom(f"show {UUID4}")
assert "no paper in Łódź" in postroom("dead list")
assert "ValueError" in postroom("dead groups")
Path("paper").touch()
postroom("dead replay --yes")
assert "printed Łódź" in postroom("consume --until-empty --timeout 3m")

for line in (
    "pause billing",
    "resume billing",
    "status",
    "schema",
    "audit",
    "held list",
    "held release --key Łódź --yes",
    "retry --from billing --yes",
    "discard --from billing --all --yes",
    "dead discard --from billing --all --yes",
    "rehearse --ignore *",  # must not become the names of files
    "reconcile --since 1h",
    "replay --since 1h --yes",
    "reprocess --from billing --since 1h --dry-run",
    "relay --until-empty",
    "monitor --print dashboard",
    "prune --sent-older-than 0s --archive archive",
    "replay --since 1h --archive archive --yes",
    "run --until-empty --timeout 3m",
    "erase --key Łódź --unsent discard --yes",
    "--help",
):
    postroom(line)
assert list(Path("archive").glob("*.gz"))
assert "store" in postroom("doctor --json", codes=(0, 1))
postroom("debezium", codes=(0,) if shop.URL.startswith("postgresql") else (2,))
if sys.platform == "win32":
    postroom("lab", codes=(2,))
