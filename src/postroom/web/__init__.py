"""The web console: an ASGI application over `postroom.operations`. It needs the extra `web`."""

from postroom.errors import SettingsError

try:
    from postroom.web.access import User
    from postroom.web.app import Console
except ModuleNotFoundError as error:
    if error.name not in {"starlette", "jinja2"}:
        raise
    raise SettingsError("the console needs the extra `web`: pip install 'postroom[web]'") from error

__all__ = ["Console", "User"]
