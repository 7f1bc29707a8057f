"""Choose the outbox of a command that works on only one."""

from collections.abc import Collection, Mapping
from contextlib import suppress

from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.loader import add_working_directory
from postroom.cli.output import eprint
from postroom.errors import SettingsError
from postroom.outboxes.discovery import Discoverer
from postroom.settings import DEFAULT_OUTBOX, Settings, check_outbox_name, suggestion

_LISTED = 20


async def settings_of_one(settings: Settings, name: str | None) -> Settings:
    """Return the settings of the outbox that `--outbox` names, or else of the one in `store`."""
    if not settings.has_many_outboxes:
        if name in {None, settings.outbox_name}:
            return settings
        own = settings.outbox_name
        fix = "leave out --outbox: the settings have " + (f"only {own}" if own else "no [outboxes]")
        raise InvalidUsage(f"no outbox is called {name!r}", fix=fix)
    if name is None:
        return await _without_name(settings)
    if name in settings.by_outbox:
        return settings.for_outbox(name)
    urls = await _discovered(settings)
    if name not in urls:
        known = [*settings.by_outbox, *urls]
        fix = suggestion(name, known) if 0 < len(known) <= _LISTED else _choose(known)
        raise InvalidUsage(f"no outbox is called {name!r}", fix=fix)
    return settings.for_outbox(name, urls[name])


async def _without_name(settings: Settings) -> Settings:
    if not settings.store_is_implicit:
        own = settings.outbox_name or DEFAULT_OUTBOX
        eprint(
            f"note: using only outbox {own}, the one in `store`; "
            "--outbox NAME chooses another, and --outbox '*' all, where a command can"
        )
        return settings.for_outbox(own)
    names = set(settings.by_outbox)
    with suppress(SettingsError):  # the missing option is the error to report
        names.update(await _discovered(settings))
    reason = "this command works on one outbox, and the settings have many"
    raise InvalidUsage(reason, fix=_choose(names))


async def _discovered(settings: Settings) -> Mapping[str, str]:
    if (callback := settings.discovery.callback) is None:
        return {}
    add_working_directory()
    found = await Discoverer(callback).urls()
    return {name: url for name, url in found.items() if _is_valid(name, url)}


def _is_valid(name: object, url: object) -> bool:
    try:
        check_outbox_name(name)
    except SettingsError:
        return False
    return isinstance(url, str)


def _choose(names: Collection[str]) -> str:
    if not names:
        return "pass --outbox NAME; the discovery callback has listed none"
    listed = ", ".join(sorted(names)[:_LISTED])
    more = f" and {len(names) - _LISTED} more, which `postroom status` lists"
    return f"pass --outbox NAME, one of: {listed}{more if len(names) > _LISTED else ''}"
