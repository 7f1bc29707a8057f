"""The calls that worker processes need on Windows; elsewhere this module is empty."""

import sys

if sys.platform == "win32":
    import asyncio
    import json
    import msvcrt
    import os
    import socket
    import subprocess
    from collections.abc import Mapping, Sequence
    from functools import cache
    from pathlib import Path

    _PIPE_VARIABLE = "_POSTROOM_SOCKETS"
    _POLL = 0.05

    class Process:
        """Like asyncio's class of that name, which the selector loop lacks."""

        def __init__(
            self,
            command: Sequence[str],
            folder: Path,
            environ: Mapping[str, str],
            sockets: Sequence[int],
        ) -> None:
            """Start another Python, which gets these sockets from `shared_socket`."""
            # A virtual environment's python.exe only starts the real one, with another process id.
            executable = getattr(sys, "_base_executable", sys.executable)
            if executable != sys.executable:
                environ = {**environ, "__PYVENV_LAUNCHER__": sys.executable}
            # Sockets are not reliably inherited, so their descriptions go through a pipe.
            read_end, write_end = os.pipe()
            with os.fdopen(read_end), os.fdopen(write_end, "w", encoding="ascii") as pipe:
                os.set_inheritable(read_end, True)  # noqa: FBT003 - positional only
                handle = msvcrt.get_osfhandle(read_end)
                self._child = subprocess.Popen(  # noqa: S603 - this process's own command line
                    command,
                    executable=executable,
                    cwd=folder,
                    env={**environ, _PIPE_VARIABLE: str(handle)},
                    startupinfo=subprocess.STARTUPINFO(lpAttributeList={"handle_list": [handle]}),
                    stderr=sys.__stderr__,  # with one stream named, all three are inherited
                )
                self.pid = self._child.pid
                json.dump({number: _share(number, self.pid) for number in sockets}, pipe)

        @property
        def returncode(self) -> int | None:
            """Its exit code, once it has ended."""
            return self._child.returncode

        async def wait(self) -> int:
            """Return its exit code."""
            while (code := self._child.poll()) is None:  # noqa: ASYNC110 - `select` takes only sockets
                await asyncio.sleep(_POLL)
            return code

        def kill(self) -> None:
            """End it at once, unless it has ended."""
            self._child.kill()

    def shared_socket(descriptor: int) -> socket.socket:
        """Return the socket that has this descriptor in the parent process."""
        return socket.fromshare(bytes.fromhex(_descriptions()[str(descriptor)]))

    def _share(descriptor: int, pid: int) -> str:
        borrowed = socket.socket(fileno=descriptor)
        try:
            return borrowed.share(pid).hex()
        finally:
            borrowed.detach()

    @cache
    def _descriptions() -> dict[str, str]:
        read_end = msvcrt.open_osfhandle(int(os.environ.pop(_PIPE_VARIABLE)), os.O_RDONLY)
        with os.fdopen(read_end, encoding="ascii") as pipe:
            return dict(json.load(pipe))
