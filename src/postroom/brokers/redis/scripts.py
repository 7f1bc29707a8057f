"""Load the Lua scripts, which Redis runs atomically so that checks and changes cannot race."""

from collections.abc import Sequence
from functools import cached_property
from hashlib import sha1
from importlib.resources import files

from postroom.brokers.redis.protocol import command


class Script:
    """A Lua file from the `scripts` folder, with `shared.lua` prepended."""

    def __init__(self, name: str) -> None:
        """Use the file `<name>.lua`."""
        self._name = name

    @cached_property
    def text(self) -> bytes:
        """The source that is sent to Redis."""
        folder = files(__package__).joinpath("scripts")
        parts = (folder.joinpath(f"{name}.lua") for name in ("shared", self._name))
        return b"\n".join(part.read_bytes() for part in parts)

    def evalsha(self, keys: Sequence[bytes], arguments: Sequence[str | bytes | int]) -> bytes:
        """Return the EVALSHA command, which works if Redis has cached the script."""
        digest = sha1(self.text, usedforsecurity=False).hexdigest()
        return command("EVALSHA", digest, len(keys), *keys, *arguments)

    def eval(self, keys: Sequence[bytes], arguments: Sequence[str | bytes | int]) -> bytes:
        """Return the EVAL command, which also caches the script."""
        return command("EVAL", self.text, len(keys), *keys, *arguments)


ACK = Script("ack")
DEAD_LETTER = Script("dead_letter")
DELAY = Script("delay")
REQUEUE = Script("requeue")
REWIND = Script("rewind")
HEARTBEAT = Script("heartbeat")
REPLAY = Script("replay")
REDELIVER = Script("redeliver")
RESTORE = Script("restore")
CLAIM = Script("claim")
READ = Script("read")
FORWARD = Script("forward")
GAP = Script("gap")
SWAP = Script("swap")
MOVE = Script("move")
DELETE_IDLE_CONSUMERS = Script("delete_idle_consumers")
