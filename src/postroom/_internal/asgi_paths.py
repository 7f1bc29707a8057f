"""Read the path of a request to a mounted ASGI application, whichever framework mounted it."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote


def path_below_mount(scope: Mapping[str, Any]) -> str:
    """Return the path below the mount point, without slashes at its ends.

    Starlette keeps the whole path, with or without a proxy's prefix, and adds the mount point to
    `root_path`. Litestar removes the mount point and appends a slash.
    """
    path: str = scope["path"]
    root = scope.get("root_path", "").rstrip("/")
    for mount in (root, root.removeprefix(scope.get("app_root_path", ""))):
        if f"{path}/".startswith(f"{mount}/"):
            return path.removeprefix(mount).strip("/")
    return path.strip("/")


def slash_redirect(scope: Mapping[str, Any], page: str) -> str | None:
    """Return the URL from which relative links work, unless the request has it already.

    That of the mount point ends with a slash, and those of the pages below it do not.
    """
    raw: bytes = (scope.get("raw_path") or scope["path"].encode()).partition(b"?")[0]
    last = raw.rpartition(b"/")[2]
    if last and not page:
        url = f"./{quote(last, safe='%')}/"
    elif not last and page.isalpha():
        url = f"../{quote(page)}"
    else:
        return None
    query = scope.get("query_string", b"").decode("latin-1")
    return f"{url}?{query}" if query else url
