"""Read a function's source for code that catches database errors without raising them."""

import ast
import dis
import inspect
from collections.abc import Iterator, Mapping
from functools import cache
from types import CodeType, FunctionType
from typing import Any

_EXITS = ("__exit__", "__aexit__")


@cache
def hides_commit(code: CodeType) -> bool:
    """Return whether the function may catch errors of a commit, or of a block that it manages."""
    if (tree := _parsed(code)) is None:
        return any(step.opname == "CHECK_EXC_MATCH" for step in dis.get_instructions(code))
    return any(_commits(node) for caught in _caught(tree) for node in ast.walk(caught))


def catches_at(code: CodeType, line: int) -> bool:
    """Return whether an error on this line may not leave the function."""
    tree = _parsed(code)
    return tree is not None and any(
        caught.lineno <= line <= (caught.end_lineno or 0) for caught in _caught(tree)
    )


def is_suppressing_exit(code: CodeType) -> bool:
    """Return whether this is a context manager's exit method that may return True."""
    tree = _parsed(code) if code.co_name in _EXITS else None
    returns = [node for node in ast.walk(tree) if isinstance(node, ast.Return)] if tree else []
    results = {ast.unparse(node.value) for node in returns if node.value} - {"None", "False"}
    return any("exit__(" not in result for result in results)


def named_functions(code: CodeType, namespace: Mapping[str, Any]) -> Iterator[FunctionType]:
    """Yield the global functions, and the methods of globals or its own class, that it names."""
    values = [namespace[name] for name in code.co_names if name in namespace]
    for owner in (*values, namespace.get(code.co_qualname.partition(".")[0])):
        values += [inspect.getattr_static(owner, name, None) for name in code.co_names]
    # Not `isinstance`, which would evaluate a lazy proxy.
    yield from (value for value in values if type(value) is FunctionType)


@cache
def _parsed(code: CodeType) -> ast.AST | None:
    try:
        lines, first = inspect.getsourcelines(code)
        # Indented, because a multi-line string may have less indentation than its function.
        tree = ast.parse("if True:\n" + "".join(f" {line}" for line in lines))
    except Exception:  # noqa: BLE001 - there may be no source
        return None
    return ast.increment_lineno(tree, first - 2)


def _caught(tree: ast.AST) -> Iterator[ast.stmt | ast.expr]:
    """Yield the code whose errors may not leave the function."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Try | ast.TryStar):
            raises = all(isinstance(handler.body[-1], ast.Raise) for handler in node.handlers)
            if not raises or any(_leaves(part) for part in (*node.handlers, *node.finalbody)):
                yield from node.body
        elif isinstance(node, ast.With) and any("suppress(" in ast.unparse(i) for i in node.items):
            yield from node.body
        elif isinstance(node, ast.Call) and "return_exceptions" in {k.arg for k in node.keywords}:
            yield node


def _leaves(tree: ast.AST) -> bool:
    return any(isinstance(node, ast.Return | ast.Break | ast.Continue) for node in ast.walk(tree))


def _commits(node: ast.AST) -> bool:
    if isinstance(node, ast.Attribute):
        return node.attr in ("commit", *_EXITS)
    return isinstance(node, ast.Yield | ast.YieldFrom)
