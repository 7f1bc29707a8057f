"""Record e-mails, HTTP requests, tasks, messages and writes, with the transactions around them."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from postroom.testing.effects.brokers import patch_brokers
from postroom.testing.effects.clients import patch_clients
from postroom.testing.effects.recorder import Effect, recordings
from postroom.testing.effects.transactions import patch_transactions

_patches = ExitStack()


@contextmanager
def record_effects() -> Iterator[list[Effect]]:
    """Yield a list that receives the effects of all threads; overlapping blocks share patches."""
    effects: list[Effect] = []
    recordings[id(effects)] = effects
    try:
        if len(recordings) == 1:
            patch_clients(_patches)
            patch_brokers(_patches)
            patch_transactions(_patches)
        yield effects
    finally:
        del recordings[id(effects)]
        if not recordings:
            _patches.close()
