"""Find out whether a server offers TLS, which asyncmy does not check before its handshake."""

import asyncio

from asyncmy.constants.CLIENT import SSL

_PROTOCOL = 10
_BEFORE_FLAGS = 13
"""The bytes between the version and the flags: connection id, start of the salt, and a filler."""


async def lacks_tls(host: str, port: int) -> bool:
    """Return True only if the server's greeting says that it has no TLS."""
    try:
        reader, writer = await asyncio.open_connection(host, port)
        try:
            header = await reader.readexactly(4)
            greeting = await reader.readexactly(int.from_bytes(header[:3], "little"))
        finally:
            writer.transport.abort()
    except OSError, EOFError:
        return False
    flags = greeting.partition(b"\0")[2][_BEFORE_FLAGS:][:2]
    return greeting[:1] == bytes([_PROTOCOL]) and not int.from_bytes(flags, "little") & SSL
