"""List CLI flags, settings keys and URL options."""

import inspect
import re
from functools import cache

import typer

from postroom.cli.main import app
from postroom.drivers import open_broker, open_store
from postroom.errors import SettingsError

# Drivers are only constructed from these URLs. Nothing connects.
URLS = [
    *(f"{kind} {url}" for kind in ("store", "broker") for url in ("sqlite:///x.db", "memory:")),
    *(f"store {scheme}://localhost" for scheme in ("postgresql", "postgres")),
    *(f"broker {scheme}://localhost" for scheme in ("amqp", "amqps", "kafka", "nats", "tls")),
    *(f"broker {scheme}://localhost" for scheme in ("redis", "rediss", "valkey", "valkeys")),
    *("broker kafka+ssl://localhost", "broker servicebus://me:key@localhost?emulator=true"),
    *(f"store {scheme}://me@localhost/shop" for scheme in ("mysql", "mariadb", "mysql+pymysql")),
    *(f"store {scheme}://me@localhost/shop" for scheme in ("mssql", "sqlserver", "mssql+pyodbc")),
    *("store postgresql+asyncpg://localhost", "store sqlite+aiosqlite:///x.db"),
    "broker sqs://us-east-1",
    *(f"broker {scheme}+sentinel://localhost/main" for scheme in ("redis", "rediss")),
    # `has_option` cannot see the options that a driver parses itself, but a refused URL raises.
    "broker kafka://localhost?partitioner=consistent_random",
    "broker redis://localhost?missing_stream=create",
    (
        "broker redis+sentinel://me:key@localhost:26379,127.0.0.1:26380/main/1"
        "?sentinel_username=me&sentinel_password=key"
    ),
]
# An endpoint has only one of `secret` and `secret_env`.
_WEBHOOKS = """\
[[webhooks]]
name = "crm"
url = "http://localhost/crm"
secret_env = "CRM_SECRET"
types = ["shop.*"]
concurrency = 4

[[webhooks]]
name = "erp"
url = "http://localhost/erp"
secret = "whsec_AAAAAAAAAAAAAAAAAAAAAAAA"\
"""


def commands(command=None, name="postroom"):
    """Return {command: {flag or argument: how it is used}}."""
    command = command or typer.main.get_command(app)
    found = {name: {}}
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    for one in command.params:
        usage = ["switch" if getattr(one, "is_flag", False) else "value"]
        usage += ["repeatable"] * (one.multiple or one.nargs < 0)
        usage += ["optional"] * (not one.required)
        flags = [*one.opts, *one.secondary_opts]
        for flag in [f"argument {arguments.index(one) + 1}"] if one in arguments else flags:
            found[name][flag] = " ".join(usage)
    for word, child in getattr(command, "commands", {}).items():
        found |= commands(child, f"{name} {word}")
    return found


def settings_file(tree):
    """Return a postroom.toml that sets every key of the settings reference."""
    no_default = {
        "topic": '"orders"',
        "cloudevents": '"urn:shop"',
        "callback": '"shop:tenants"',
        "max_batch": "1000",
    }
    headings = {"URLs": "", "Addresses": "", "routes": "[[routes]]"}  # "Addresses": older releases
    lines = ['grace = "25s"', 'outbox_name = "shop"']  # not in a table of the reference
    for section in (tree / "docs/reference/settings.md").read_text("utf-8").split("\n## "):
        title = section.partition("\n")[0]
        if title == "webhooks":
            lines += ["", _WEBHOOKS]
        elif rows := re.findall(r"^\| `([\w.]+)` \| (?:`(.+?)`)?", section, re.MULTILINE):
            lines += ["", headings.get(title, f"[{title}]")]
            lines += [
                f"{key} = {value or no_default[key]}"
                for key, value in rows
                if key not in {"consumers", "payload_field"}
            ]
    # A route with `consumers` has no broker, so it cannot share a table with the other keys.
    lines += ["", "[[routes]]", 'name = "local"', 'types = ["local.*"]', 'consumers = ["billing"]']
    for name in ("exchange", "queue", "stream"):  # a route has at most one of them
        lines += ["", "[[routes]]", f'name = "{name}"', f'types = ["{name}.*"]', f'{name} = "shop"']
    lines += ['payload_field = "data"']
    lines += ["", "[brokers]", 'audit = "memory:"', "", "[outboxes]", 'acme = "memory:"']
    return "\n".join([*lines, ""])


def driver(subject):
    kind, url = subject.split()
    return {"store": open_store, "broker": open_broker}[kind](url)


def has_option(subject, name):
    try:
        made = driver(f"{subject}{'&' if '?' in subject else '?'}{name}=x")
    except SettingsError as error:
        return "unknown option" not in str(error)
    # The PostgreSQL store passes unknown options on to its client.
    return f"{name}=" not in getattr(made, "dsn", "")


@cache
def url_options():
    found = {}
    for subject in URLS:
        assert not has_option(subject, "nonsense"), "has_option() no longer detects unknown options"
        parameters = inspect.signature(type(driver(subject))).parameters
        candidates = {*parameters, "cacertfile", "certfile", "keyfile", "verify"}
        found[subject] = " ".join(sorted(name for name in candidates if has_option(subject, name)))
    return found
