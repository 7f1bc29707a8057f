"""As PID 1, run the command in a child, pass signals on to it, and reap orphaned processes.

Reaping in the command's own process would take exit codes from the handlers' `subprocess` calls.
This file also runs as a script, and so imports only the standard library.
"""

import os
import signal
import sys

_COMMANDS = {"run", "dev", "consume", "relay"}


def exit_at_sigterm_if_init() -> None:
    """As PID 1, end at SIGTERM as other processes do, until a command installs its own handler."""
    if os.getpid() == 1:  # the kernel drops its signals that have no handler
        signal.signal(signal.SIGTERM, exit_at_once)


def exit_at_once(number: int, _frame: object) -> None:
    """Stand in for a signal's default action."""
    os._exit(128 + number)


def become_reaper_if_init(command: str | None) -> None:
    """Replace this process if it is PID 1, and was started for a command that runs user code."""
    if os.getpid() != 1 or command not in _COMMANDS or command not in sys.orig_argv:
        return
    if not os.access(__file__, os.R_OK):  # in a zipped or frozen application
        return
    sys.stdout.flush()
    # PID 1 loses a signal that it neither handles nor blocks.
    signal.pthread_sigmask(signal.SIG_BLOCK, _awaited_signals())
    # Unlike a fork, this leaves none of the threads and sockets of a framework's setup behind.
    os.execv(sys.executable, [sys.executable, "-P", "-S", __file__, *sys.orig_argv[1:]])  # noqa: S606


def _awaited_signals() -> set[signal.Signals]:
    return {*signal.valid_signals()} - {signal.SIGKILL, signal.SIGSTOP}


def _run(arguments: list[str]) -> int:
    """Return the exit code of the command, or 128 + the signal that killed it."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, no exit is reported
    child = os.posix_spawn(sys.executable, [sys.executable, *arguments], os.environ, setsigmask=())
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == child:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code
        if pid == 0:
            number = signal.sigwait(_awaited_signals())
            if number != signal.SIGCHLD:
                os.kill(child, number)


if __name__ == "__main__":
    sys.exit(_run(sys.argv[1:]))
