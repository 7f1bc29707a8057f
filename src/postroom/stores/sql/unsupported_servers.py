"""Recognise servers that speak a supported protocol but break an assumption of the stores."""

from postroom.diagnostics import Problem
from postroom.errors import StoreError

_ASSUMPTIONS = {
    "CockroachDB": "PostgreSQL's transaction ids, snapshots and advisory locks",
    "YugabyteDB": "sequences that ascend across connections, and PostgreSQL's transaction ids",
    "Citus": "one ascending sequence and one server's snapshots for its tables",
    "TiDB": "auto-increment values that ascend across connections, and InnoDB's locks",
    "Vitess": "that a message and its business data commit atomically on one server",
}
_VERSION_MARKS = {
    "cockroachdb": "CockroachDB",
    "-yb-": "YugabyteDB",
    "-tidb": "TiDB",
    "-vitess": "Vitess",
    "-planetscale": "Vitess",
}


def problems_of_version(version: str) -> list[Problem]:
    """Return a problem if the version text is that of such a server."""
    for mark, product in _VERSION_MARKS.items():
        if mark in version.lower():
            return [problem_of(product, "use PostgreSQL, MySQL or MariaDB")]
    return []


def refuse_by_name(version: str, location: str) -> None:
    """Raise for such a server; only where no release has worked, so stored rows stay readable."""
    for problem in problems_of_version(version):
        raise StoreError(f"{location}: {problem.problem}; {problem.fix}")


def problem_of(product: str, fix: str) -> Problem:
    """Name the product and the assumption that it breaks."""
    return Problem(
        problem=f"the server is {product}, where messages can be lost or reordered: Postroom "
        f"assumes {_ASSUMPTIONS[product]}",
        fix=fix,
    )
