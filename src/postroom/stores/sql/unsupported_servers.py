"""Refuse servers that speak a supported protocol but break an assumption of the stores."""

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


def require_supported(version: str, location: str) -> None:
    """Raise StoreError if the version text is that of such a server."""
    for mark, product in _VERSION_MARKS.items():
        if mark in version.lower():
            raise refusal(product, location, "use PostgreSQL, MySQL or MariaDB")


def refusal(product: str, location: str, fix: str) -> StoreError:
    """Return the error that names the product and the assumption that it breaks."""
    return StoreError(
        f"{location} runs {product}, where messages could be lost or reordered: Postroom assumes "
        f"{_ASSUMPTIONS[product]}; {fix}"
    )
