"""Guess from its source whether a `begin` can hide a failed commit, which no probe can provoke.

A wrong yes only costs time: the consumer then confirms each commit with a second transaction.
"""

import ast
import inspect
import textwrap
from functools import cache
from types import CodeType


def may_hide_commit_errors(block: object) -> bool:
    """Return whether this context manager catches errors of its commit without raising them."""
    generator = getattr(block, "gen", None)  # of `contextmanager` and `asynccontextmanager`
    exit_method = getattr(block, "__exit__", None) or getattr(block, "__aexit__", None)
    code = (
        getattr(generator, "gi_code", None)
        or getattr(generator, "ag_code", None)
        or getattr(exit_method, "__code__", None)
    )
    return isinstance(code, CodeType) and _hides(code)


@cache
def _hides(code: CodeType) -> bool:
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(code)))
    except Exception:  # there may be no source
        return False
    return any(
        _commits(inner)
        for node in ast.walk(tree)
        for statement in _suppressed(node)
        for inner in ast.walk(statement)
    )


def _suppressed(node: ast.AST) -> list[ast.stmt]:
    """Return the statements whose errors this node may suppress."""
    if isinstance(node, ast.Try):
        raises = all(isinstance(handler.body[-1], ast.Raise) for handler in node.handlers)
        return [] if raises else node.body
    if isinstance(node, ast.With) and any("suppress(" in ast.unparse(item) for item in node.items):
        return node.body
    return []


def _commits(node: ast.AST) -> bool:
    if isinstance(node, ast.Attribute):
        return node.attr in ("commit", "__exit__", "__aexit__")
    return isinstance(node, ast.Yield)
