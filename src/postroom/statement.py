"""SQL as a value, so that sync and async callers share the code that writes it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

Scalar = int | str | bytes | None
Value = Scalar | Sequence[Scalar]
"""A parameter value; a sequence is an array, on databases that support arrays."""
Row = Mapping[str, Value]


@dataclass(frozen=True, slots=True)
class Statement:
    """SQL text with `:name` parameters, executed once for each of `rows`, in order."""

    sql: str
    rows: Sequence[Row]
    name: str = ""
    """The statement's name (`insert`, `mark`), which identifies it in stores without SQL."""
    place: str = ""
    """The location of the store's database, for errors on a connection to a different one."""
