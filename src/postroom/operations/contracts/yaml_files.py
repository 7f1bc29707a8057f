"""Convert YAML 1.2 to JSON."""

import json
from collections.abc import Iterable
from itertools import chain, repeat
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.composer import MaxDepthExceededError
from ruamel.yaml.constructor import SafeConstructor
from ruamel.yaml.error import YAMLError
from ruamel.yaml.nodes import MappingNode, SequenceNode

from postroom.operations.contracts.limits import MAX_DEPTH, TOO_DEEP, check_size

_CHARACTERS_PER_VALUE = 32


class _Constructor(SafeConstructor):
    """Keeps as text what only YAML 1.1 has a type for: dates, and `=`."""


for _tag in ("timestamp", "value"):
    _Constructor.add_constructor(f"tag:yaml.org,2002:{_tag}", SafeConstructor.construct_yaml_str)


def yaml_as_json(data: bytes) -> str:
    """Raises ValueError. Aliases are counted before they are expanded."""
    yaml = YAML(typ="safe", pure=True)
    yaml.Constructor, yaml.max_depth = _Constructor, MAX_DEPTH
    try:
        root = yaml.compose(data)
        check_size(root, _parts)
        return json.dumps(root and yaml.constructor.construct_document(root))
    except MaxDepthExceededError:
        raise ValueError(TOO_DEEP) from None
    except (YAMLError, TypeError, LookupError, AssertionError) as error:
        mark = getattr(error, "problem_mark", None)
        reason = f"{vars(error)['problem']:.200} in line {mark.line + 1}" if mark else error
        raise ValueError(f"is not YAML with only JSON's types ({reason})") from error


def _parts(node: Any) -> Iterable[Any]:
    if isinstance(node, MappingNode):
        return chain.from_iterable(node.value)
    if isinstance(node, SequenceNode):
        return list(node.value)
    return repeat(None, len(node.value) // _CHARACTERS_PER_VALUE) if node else ()
