"""Parse T-SQL with Microsoft's ScriptDom: reads JSON strings, one a line, and prints their trees.

It runs as a process of its own, because the .NET runtime starts threads and cannot be unloaded.
"""

import json
import os
import sys
from functools import cache

import pythonnet

_POSITIONS = {
    *("StartOffset", "FragmentLength", "StartLine", "StartColumn"),
    *("FirstTokenIndex", "LastTokenIndex", "ScriptTokenStream", "Item"),
}


@cache
def _properties(kind):
    """Return a node class's name and properties."""
    described = clr.GetClrType(kind)
    return described.Name, {one.Name for one in described.GetProperties()} - _POSITIONS


def _tree(value):
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, dom.TSqlFragment):
        name, properties = _properties(type(value))
        return {"is": name, **{one: _tree(getattr(value, one)) for one in properties}}
    if isinstance(value, Enum):
        return str(value)
    return [_tree(one) for one in value]


if __name__ == "__main__":
    pythonnet.load("coreclr")
    import clr

    clr.AddReference(sys.argv[1])
    from Microsoft.SqlServer.TransactSql import ScriptDom as dom  # noqa: N813
    from System import Enum
    from System.IO import StringReader

    parser = dom.TSql130Parser(True)  # noqa: FBT003 - SQL Server 2016, with quoted identifiers
    for line in sys.stdin:
        script, errors = parser.Parse(StringReader(json.loads(line)), None)
        messages = [f"line {error.Line}: {error.Message}" for error in errors]
        sys.stdout.write(json.dumps([messages, None if messages else _tree(script)]) + "\n")
        sys.stdout.flush()
    os._exit(0)  # pythonnet's shutdown takes over a second
