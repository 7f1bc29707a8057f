"""Describe the public Python API, one line per name, and find breaking changes."""

import ast
import dis
import enum
import inspect
import re
from functools import cache
from importlib import import_module
from pkgutil import resolve_name
from typing import Unpack, get_args, get_origin

# Public: `__all__` of these modules or, without one, what they define.
MODULES = """
    broker codecs connections consumer errors events ids operations outcome relay settings statement
    store integrations.sqlalchemy stores.memory stores.postgresql stores.sqlite
    brokers.kafka brokers.memory brokers.nats brokers.rabbitmq brokers.redis brokers.sqlite
    brokers.servicebus brokers.sqs stores.mssql stores.mysql diagnostics outboxes web
    integrations.alembic integrations.asgi integrations.django integrations.django.admin
    integrations.django.operations integrations.django.testing
    abilities broker_fields integrations.celery integrations.flask webhooks
    testing.clock testing.delivering testing.fixtures testing.recording testing.scripted
"""
# Public too: what the docs import or generate a reference for, and these names, which the docs or
# the driver contracts refer to.
NAMES = """
    broker:ALL_TOPICS broker:APPLY chain:caused_by drivers:open_broker drivers:open_store ids:Ids
    lane:LANES lane:Lane lane:lane_of message:Entry message:State outcome:Outcome
    observe.health:Health observe.health:Report observe.logs:LogObserver observe.logs:handler
    events:Observer whereabouts:Local whereabouts:Located
    testing.conformance.partition_suite:PartitionSuite
    lane:LeasedLanes lane:Pause store:UniqueClaims connections.sqlalchemy:begin_immediately
    integrations.django.celery:OutboxTask integrations.django.tasks:PostroomBackend
"""
# Defined in a public module, but not documented.
INTERNAL = {
    "postroom.broker:check_broker_fields",
    "postroom.ids:FieldRule",
    "postroom.testing.delivering:ImmediateConsumer",
    "postroom.testing.delivering:runnable",
}
# Of the conformance suites, only the methods that a driver overrides are public.
HOOKS = {
    "StoreSuite": {"make_store", "transaction"},
    "BrokerSuite": {"make_broker", "sever"},
    "PartitionSuite": {"make_partitioned", "sever"},
}
SPECIAL = {
    *("__call__", "__enter__", "__exit__", "__aenter__", "__aexit__"),
    *("__iter__", "__len__", "__getitem__", "__contains__"),
}


def public_names(tree):
    names = {"postroom:__version__", *(f"postroom.{name}" for name in NAMES.split())}
    for path in ["postroom", *(f"postroom.{name}" for name in MODULES.split())]:
        module = vars(import_module(path))
        own = [name for name, value in module.items() if getattr(value, "__module__", "") == path]
        names |= {f"{path}:{name}" for name in module.get("__all__", own) if name[0] != "_"}
    for page in [tree / "README.md", *tree.glob("docs/**/*.md"), *tree.glob("examples/**/*.py")]:
        text = page.read_text("utf-8")
        imports = re.findall(r"from (postroom[\w.]*) import (\w+(?:, \w+)*)", text)
        imports += re.findall(r"(?m)^::: (postroom[\w.]*)\.(\w+)$", text)
        names |= {f"{path}:{name}" for path, listed in imports for name in listed.split(", ")}
    return sorted(names - INTERNAL)


def is_ours(value):
    return (getattr(value, "__module__", None) or "").partition(".")[0] == "postroom"


@cache
def members(cls):
    """Return the members that Postroom itself defines, instance attributes included."""
    if issubclass(cls, enum.Enum):
        return set(cls.__members__)
    names = set()
    for base in filter(is_ours, cls.__mro__):
        names |= {*vars(base), *inspect.get_annotations(base)}
        if inspect.isfunction(init := vars(base).get("__init__")):
            names |= {op.argval for op in dis.get_instructions(init) if op.opname == "STORE_ATTR"}
    return {name for name in names if name[0] != "_" or name in SPECIAL}


def signature(function):
    """Return the signature without annotations, private parameters and default values."""
    if inspect.isclass(function) and is_ours(function.__init__):
        function = function.__init__  # Python 3.11.2 would prefer an inherited `__new__`
    parameters = [
        one.replace(annotation=one.empty, default=one.empty if one.default is one.empty else ...)
        for one in inspect.signature(function).parameters.values()
        if one.name != "self" and one.name[0] != "_"
    ]
    return str(inspect.Signature(parameters)).replace("Ellipsis", "...")


def unpacked_options(function):
    """Return the names that `**options: Unpack[...]` accepts, which the signature does not show."""
    if inspect.isclass(function):
        function = function.__init__
    if not (inspect.isfunction(function) or inspect.ismethod(function)):
        return set()
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind is parameter.VAR_KEYWORD and get_origin(parameter.annotation) is Unpack:
            (options,) = get_args(parameter.annotation)
            return set(options.__annotations__)
    return set()


def options_entry(member, function):
    options = unpacked_options(function)
    return {f"{member}(**)": " ".join(sorted(options))} if options else {}


def removed_options(name, released, function):
    """An option may become a named parameter."""
    if released and callable(function):
        accepted = unpacked_options(function) | inspect.signature(function).parameters.keys()
        for option in sorted(set(released.split()) - accepted):
            yield f"{name}: option {option} is gone"


def describe(value):
    if isinstance(value, enum.Enum):
        return f"enum {value.value!r}"
    if inspect.isclass(value) and is_ours(value):
        if getattr(value, "_is_protocol", False):
            return "protocol"
        own_constructor = is_ours(value.__init__) or issubclass(value, tuple)
        return "class" + (signature(value) if own_constructor else "")
    if inspect.isfunction(value) or inspect.ismethod(value):
        return ("async def" if inspect.iscoroutinefunction(value) else "def") + signature(value)
    return "value"


def record(tree):
    """Return {name: {"": its description, "<bases>": public bases, member: description}}.

    The keys `(**)` and `member(**)` list the names that `**options` accepts.
    """
    values = {name: resolve_name(name) for name in public_names(tree)}
    classes = {value: name for name, value in values.items() if inspect.isclass(value)}
    api = {}
    for name, value in values.items():
        api[name] = entry = {"": describe(value)} | options_entry("", value)
        # A class with several names is described once; a contract lists its members under each.
        described = inspect.isclass(value) and (classes[value] == name or entry[""] == "protocol")
        if described and is_ours(value):
            bases = [
                classes.get(base, f"builtins:{base.__name__}")
                for base in value.__mro__[1:-1]
                if base in classes or base.__module__ == "builtins"
            ]
            if bases:
                entry["<bases>"] = " ".join(bases)
            for member in sorted(HOOKS.get(value.__name__) or members(value)):
                attribute = getattr(value, member, None)
                entry[member] = describe(attribute)
                entry |= options_entry(member, attribute)
    return api


def find(name):
    module, _, attribute = name.partition(":")
    try:
        return getattr(__import__(module, fromlist=[attribute]), attribute)
    except (ImportError, AttributeError):
        return None


def breaks(name, released, value):
    """Yield every way in which `value` breaks a program written against the recorded entry."""
    if value is None:
        yield f"{name} is gone"
        return
    yield from changes(name, released[""], describe(value))
    yield from removed_options(name, released.get("(**)"), value)
    if not inspect.isclass(value):
        return
    for base in released.get("<bases>", "").split():
        if find(base) not in value.__mro__:
            yield f"{name} is no longer a subclass of {base}"
    contract = released[""] == "protocol"
    for member in filter(str.isidentifier, released):
        if member in members(value) or member in dir(value):
            path, attribute = f"{name}.{member}", getattr(value, member, None)
            yield from changes(path, released[member], describe(attribute), contract=contract)
            yield from removed_options(path, released.get(f"{member}(**)"), attribute)
        else:
            yield f"{name}.{member} is gone"
    # A default implementation does not help: drivers need not inherit from the protocol.
    required = members(value) if contract else set(getattr(value, "__abstractmethods__", ()))
    for member in sorted(required - set(released)):
        yield f"{name}.{member} is new, and existing implementations lack it"


def parse(description):
    """Return the positional parameters, all ways to pass by name or `*`, and the required ones."""
    args = ast.parse(f"def f{description[description.index('(') :]}: ...").body[0].args
    positional = [f"#{n}" for n in range(len(args.posonlyargs))] + [arg.arg for arg in args.args]
    accepted = {arg.arg for arg in args.args + args.kwonlyargs}
    accepted |= {name for name, arg in [("*args", args.vararg), ("**kwargs", args.kwarg)] if arg}
    required = set(positional[: len(positional) - len(args.defaults)])
    required |= {a.arg for a, d in zip(args.kwonlyargs, args.kw_defaults, strict=True) if not d}
    return positional, accepted, required


def changes(name, was, now, *, contract=False):
    if was == now:
        return
    if was.partition("(")[0] != now.partition("(")[0] or "(" not in now:
        yield f"{name} was `{was}`, is now `{now}`"
        return
    old_positional, old_accepted, old_required = parse(was if "(" in was else "()")
    positional, accepted, required = parse(now)
    for parameter in sorted(old_accepted - accepted):
        yield f"{name}: parameter {parameter} is gone"
    if old_positional != positional[: None if "*args" in old_accepted else len(old_positional)]:
        yield f"{name}: positional parameters were {old_positional}, are now {positional}"
    for parameter in sorted(required - old_required):
        yield f"{name}: parameter {parameter} is now required"
    if contract:
        for parameter in sorted(accepted - old_accepted):
            yield f"{name}: parameter {parameter} is new, and existing implementations lack it"
