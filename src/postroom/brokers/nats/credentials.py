"""Read a NATS credentials file: a user JWT with its NKey seed, or a seed alone."""

import re
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from nats.aio.client import RawCredentials

_JWT = re.compile(r"BEGIN NATS USER JWT-+\s+([\w.=-]+)", re.ASCII)
_SEED = re.compile(r"(?<!\S)SU[A-Z2-7]{56}(?!\S)")


def login_options(path: str) -> dict[str, Any]:
    """Return the file as arguments of nats-py's `connect`. Raises ValueError without secrets.

    nats-py does not get the path, because it loops forever on a file without a JWT.
    """
    if find_spec("nkeys") is None:
        raise ValueError(
            "creds needs the package nkeys: install the extra `nats-creds` of postroom"
        )
    try:
        text = Path(path).expanduser().read_text("utf-8-sig", "replace")
    except (OSError, RuntimeError) as error:
        # Not the path: it may be the file's content, given by mistake.
        cause = getattr(error, "strerror", None) or "no such home directory"
        raise ValueError(f"the creds file cannot be read: {cause}") from None
    jwt, seed = _JWT.search(text), _SEED.search(text)
    if seed is None:
        raise ValueError(f"the creds file {path} has no user NKey seed (a line starting with SU)")
    if jwt is None:
        return {"nkeys_seed_str": seed[0]}
    normalized = f"BEGIN NATS USER JWT\n{jwt[1]}\nBEGIN USER NKEY SEED\n{seed[0]}\n"
    return {"user_credentials": RawCredentials(normalized)}
