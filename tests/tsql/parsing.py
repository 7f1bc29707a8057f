"""Start the process of `scriptdom.py`, and get syntax trees from it."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from tests.support.servers import missing

_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "postroom"
_LIBRARY = _CACHE / "scriptdom-15" / "Microsoft.SqlServer.TransactSql.ScriptDom.dll"
_RUNTIME = _CACHE / "dotnet-8" / "lib" / "dotnet"


class InvalidSql(Exception):
    """A statement that SQL Server would refuse, or convert implicitly."""


@contextmanager
def parser():
    """Yield a function that returns the statements of a batch, each as nested dictionaries."""
    if not (_LIBRARY.exists() and _RUNTIME.exists()):
        missing("The T-SQL parser")
    with subprocess.Popen(
        [sys.executable, Path(__file__).with_name("scriptdom.py"), _LIBRARY],
        env={
            **os.environ,
            "DOTNET_ROOT": str(_RUNTIME),
            "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
            "DOTNET_EnableDiagnostics": "0",
        },
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:

        @cache
        def parse(sql):
            print(json.dumps(sql), file=process.stdin, flush=True)
            errors, script = json.loads(process.stdout.readline())
            if errors:
                raise InvalidSql(errors[0])
            (batch,) = script["Batches"]
            return batch["Statements"]

        yield parse
