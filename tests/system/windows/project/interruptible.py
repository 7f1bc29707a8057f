"""The command line, which gets Ctrl-C when the file `interrupt` appears.

Windows sends Ctrl-C only to a whole console. It arrives in another thread, as it does here.
"""

import os
import signal
import threading
import time
from pathlib import Path

from postroom.__main__ import run


def watch():
    while not Path("interrupt").exists():
        time.sleep(0.2)
    if os.name == "nt":
        signal.raise_signal(signal.SIGINT)
    else:
        os.kill(os.getpid(), signal.SIGINT)


if "INTERRUPTIBLE" not in os.environ:  # workers run this script too
    os.environ["INTERRUPTIBLE"] = "1"
    threading.Thread(target=watch, daemon=True).start()
run()
