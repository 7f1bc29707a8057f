import threading

import pytest

from postroom.process.daemon_threads import DaemonThreads


@pytest.mark.parametrize("idle_seconds", [0, 0.0001, 0.1])
def test_calls_pass_a_hung_one_while_idle_threads_end(idle_seconds):
    threads, released = DaemonThreads("test", idle_seconds=idle_seconds), threading.Event()
    hung = threads.submit(released.wait)

    used = {threads.submit(threading.current_thread).result(30) for _ in range(200)}
    released.set()

    assert hung.result(30)
    for thread in used:
        thread.join(30)
    assert not any(thread.is_alive() for thread in used)
