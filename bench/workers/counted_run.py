"""Run the `postroom` command, and write the number of Python calls in each file as JSON.

`python -m bench.workers.counted_run OUTPUT ARGUMENTS...`
"""

import json
import runpy
import sys
import threading
from collections import Counter
from pathlib import Path
from types import FrameType

_calls: Counter[str] = Counter()


def _on_event(frame: FrameType, event: str, _argument: object) -> None:
    if event == "call":  # also each time that a coroutine or a generator resumes
        _calls[frame.f_code.co_filename] += 1


if __name__ == "__main__":
    output = Path(sys.argv.pop(1))
    threading.setprofile(_on_event)
    sys.setprofile(_on_event)
    try:
        runpy.run_module("postroom", run_name="__main__")
    finally:
        sys.setprofile(None)
        output.write_text(json.dumps(dict(_calls)), "utf-8")
