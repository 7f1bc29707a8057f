"""A size is a positive integer, or ValueError."""

from contextlib import suppress

from postroom._internal.user_input import size

SEEDS = [b"1_048_576", b"8MiB", b"1.5 gb", b"64Ki", b"1M", b"0.0001kB", b"9" * 5000]


def check(data: bytes) -> None:
    with suppress(ValueError):
        count = size(data.decode(errors="surrogateescape"))
        assert isinstance(count, int)
        assert count > 0
