"""Bound the message types under which skipped deliveries are counted; senders choose them."""

from collections import defaultdict
from collections.abc import Hashable

OTHER_TYPES = "_other"
MAX_TYPES = 50
_MAX_LENGTH = 120


class TypeLabels:
    """Gives the first `MAX_TYPES` types of each group a label of their own."""

    def __init__(self) -> None:
        self._labels: defaultdict[Hashable, set[str]] = defaultdict(set)

    def of(self, group: Hashable, kind: str) -> str:
        """Return the type as short, printable text, or `OTHER_TYPES` if its group is full."""
        labels = self._labels[group]
        if kind in labels:
            return kind
        label = type_label(kind)
        if label in labels or len(labels) < MAX_TYPES:
            labels.add(label)
            return label
        return OTHER_TYPES

    def forget(self, group: Hashable, label: str) -> None:
        """Make room for another type."""
        self._labels[group].discard(label)


def type_label(kind: str) -> str:
    """Escape control characters, and cut the middle of a long name: its end is the most telling."""
    if not kind.isprintable():
        kind = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in kind)
    if len(kind) > _MAX_LENGTH:
        kind = f"{kind[: _MAX_LENGTH // 2 - 3]}...{kind[-_MAX_LENGTH // 2 :]}"
    return kind or "(none)"
