"""Read a JSON or YAML file as plain data, within limits."""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from postroom.operations.contracts.limits import TOO_DEEP, check_size

_MAX_JSON_MIB = 32
_MAX_YAML_MIB = 2
"""Parsing YAML takes several seconds for each MiB."""
_BEFORE_JSON = b"\xef\xbb\xbf\xff\xfe\x00 \t\r\n"
"""Byte order marks and white space, in UTF-8 and in UTF-16, which PowerShell writes."""


def read_data(path: Path) -> Any:
    """Raises ValueError for a file that is missing, malformed, too large or too deeply nested."""
    try:
        with path.open("rb") as file:
            data = file.read((_MAX_JSON_MIB << 20) + 1)
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror}") from error
    is_yaml = path.suffix.lower() in {".yaml", ".yml"} or (
        path.suffix.lower() != ".json" and not data.lstrip(_BEFORE_JSON).startswith(b"{")
    )
    limit = _MAX_YAML_MIB if is_yaml else _MAX_JSON_MIB
    if len(data) > limit << 20:
        fix = "convert it to JSON" if is_yaml else "split it into several documents"
        raise ValueError(f"is larger than {limit} MiB; {fix}")
    if is_yaml:
        from postroom.operations.contracts.yaml_files import yaml_as_json  # noqa: PLC0415 - an extra

        data = yaml_as_json(data).encode()
    try:
        document = json.loads(data)
    except ValueError as error:
        raise ValueError(f"is not JSON ({error})") from error
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    check_size(document, _parts)
    return document


def _parts(value: Any) -> Iterable[Any]:
    return value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
