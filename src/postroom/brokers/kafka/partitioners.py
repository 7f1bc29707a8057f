"""Find the partitioner that placed a sample of keys. Pure functions.

The hashes are computed here because the oldest supported confluent-kafka does not expose them.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from zlib import crc32

DEFAULT_PARTITIONER = "murmur2_random"
ENOUGH_KEYS = 20
"""With fewer keys, some earlier partition count can fit by chance."""
_MIN_ODDS = 1000
"""A partitioner is recommended only if a match by chance is at least this unlikely."""
_UINT32, _INT31 = 2**32 - 1, 2**31 - 1
_MURMUR_SEED, _MURMUR_FACTOR = 0x9747B28C, 0x5BD1E995
_FNV_OFFSET, _FNV_PRIME = 0x811C9DC5, 0x01000193


def _murmur2(key: bytes) -> int:
    state = _MURMUR_SEED ^ len(key)
    tail_start = len(key) - len(key) % 4
    for start in range(0, tail_start, 4):
        word = int.from_bytes(key[start : start + 4], "little") * _MURMUR_FACTOR & _UINT32
        word = (word ^ word >> 24) * _MURMUR_FACTOR
        state = (state * _MURMUR_FACTOR ^ word) & _UINT32
    if tail := key[tail_start:]:
        state = (state ^ int.from_bytes(tail, "little")) * _MURMUR_FACTOR & _UINT32
    state = (state ^ state >> 13) * _MURMUR_FACTOR & _UINT32
    return (state ^ state >> 15) & _INT31


def _fnv1a(key: bytes) -> int:
    state = _FNV_OFFSET
    for byte in key:
        state = (state ^ byte) * _FNV_PRIME & _UINT32
    return min(state, 2**32 - state)  # its absolute value as a signed number


HASHES: Mapping[str, Callable[[bytes], int]] = {
    DEFAULT_PARTITIONER: _murmur2,
    "consistent_random": crc32,
    "fnv1a_random": _fnv1a,
}
"""Without `_random`, a partitioner differs only for records that have no key."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of comparing a topic with the configured partitioner."""

    text: str
    moves_keys: bool = False
    is_inconclusive: bool = False
    better_partitioner: str | None = None


def not_compared(reason: str) -> Comparison:
    """Return the result for a topic whose records tell nothing."""
    return Comparison(
        f"the partitioner was not compared, because {reason}; use that of its other producers, "
        "such as partitioner=consistent_random for confluent-kafka's default",
        is_inconclusive=True,
    )


def compare(placements: Mapping[bytes, int], partitions: int, configured: str) -> Comparison:
    """Compare the partition of each sampled key with the one that `configured` would choose."""
    total = len(placements)
    misplaced = {name: _misplaced(name, placements, partitions) for name in HASHES}
    moved = len(misplaced[configured.removesuffix("_random") + "_random"])
    fitting = [name for name in HASHES if not misplaced[name]]
    is_certain = len(fitting) == 1 and partitions**total >= _MIN_ODDS
    if not moved and is_certain:
        return Comparison(f"partitioner={configured} fits all {total} sampled keys")
    if not moved:
        return not_compared(f"the sample has too few keys ({total})")

    better = None
    if is_certain:
        [better] = fitting
        advice = f"set partitioner={better} in the broker's URL, which fits all of them"
    elif fitting:
        advice = f"partitioner={' or '.join(fitting)} fits, but these are too few keys to be sure"
    elif total >= ENOUGH_KEYS and (growth := _explain_growth(misplaced, partitions)):
        name, earlier_count = growth
        history = f"if the topic had {earlier_count} partitions before"
        if name.startswith(configured):
            return Comparison(f"partitioner={configured} fits all {total} sampled keys, {history}")
        better = name
        advice = f"partitioner={name} fits all of them {history}; if so, set it in the broker's URL"
    else:
        matches = ", ".join(f"{name} {total - len(misplaced[name])}" for name in HASHES)
        advice = (
            f"no partitioner fits all of them ({matches}): partitions were added, or its producers "
            'differ or choose partitions themselves, as put(properties={"partition": N}) can'
        )
    return Comparison(
        f"partitioner={configured} sends {moved} of {total} sampled keys to another partition than "
        f"their earlier records, which breaks their order; {advice}",
        moves_keys=True,
        better_partitioner=better,
    )


def _misplaced(
    partitioner: str, placements: Mapping[bytes, int], partitions: int
) -> list[tuple[int, int]]:
    """Return the hash and actual partition of each key that the partitioner sends elsewhere."""
    hashed = [(HASHES[partitioner](key), partition) for key, partition in placements.items()]
    return [(digest, partition) for digest, partition in hashed if digest % partitions != partition]


def _explain_growth(
    misplaced: Mapping[str, Sequence[tuple[int, int]]], partitions: int
) -> tuple[str, int] | None:
    """Return the only partitioner and earlier partition count that explain the misplaced keys."""
    earlier_counts = {
        name: count
        for name, keys in misplaced.items()
        for count in range(1, partitions)
        if all(digest % count == partition for digest, partition in keys)
    }
    return earlier_counts.popitem() if len(earlier_counts) == 1 else None
