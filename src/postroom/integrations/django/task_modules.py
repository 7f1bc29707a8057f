"""Import the `tasks` modules of the installed apps, in workers and in callers.

A caller needs them all too: another app can declare a task with the same name, which changes the
names of both, or the consumer `tasks`, which decides in which database the calls are stored.
"""

from functools import cache

from django.utils.module_loading import autodiscover_modules

from postroom.errors import SettingsError

_errors: list[Exception] = []


@cache
def import_task_modules() -> None:
    """Import them once. Raises SettingsError for a wrong declaration, and else ImportError."""
    try:
        autodiscover_modules("tasks")
    except Exception as error:  # noqa: BLE001 - the application's code
        # A second import of the module repeats its declarations, whose error would hide the cause.
        if not _errors:
            _errors.append(error)
        cause = _errors[0]
        if isinstance(cause, SettingsError):
            raise SettingsError(cause.reason) from cause
        raise ImportError(
            f"cannot import the `tasks` module of an installed app: {cause!r}; if only some "
            "processes have a package, import it inside the function that needs it"
        ) from cause


def has_imported_task_modules() -> bool:
    """Return whether `import_task_modules` has finished in this process."""
    return import_task_modules.cache_info().currsize > 0
