"""List generated names of relays, from which `doctor` reads their release."""

from postroom import Postroom, Settings


async def record():
    async with Postroom(Settings(store="memory:", broker="memory:"), observers=[]) as app:
        for relay in (app.relay(), app.relay(name="mail")):
            await relay.step()
        return sorted(relay.name for relay in (await app.store.stats()).relays)
