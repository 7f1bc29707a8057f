"""A command logs each line once, however the application configures logging."""

import logging
import logging.config
from io import StringIO

import pytest

from postroom import Settings
from postroom.cli.runtime import logging_to_stderr
from postroom.events import Warned

CONSOLE = {"version": 1, "handlers": {"console": {"class": "logging.StreamHandler"}}}
CONFIGURATIONS = {
    "disabling": {"version": 1},
    "root": CONSOLE | {"root": {"handlers": ["console"]}, "disable_existing_loggers": False},
    "own-handler": CONSOLE | {"loggers": {"postroom": {"handlers": ["console"]}}},
}


@pytest.fixture(autouse=True)
def _separate_loggers(monkeypatch):
    root = logging.RootLogger(logging.WARNING)
    monkeypatch.setattr(logging, "root", root)
    monkeypatch.setattr(logging.Logger, "manager", logging.Manager(root))
    monkeypatch.setattr(logging.config, "_clearExistingHandlers", lambda: None)


@pytest.mark.parametrize("name", CONFIGURATIONS)
@pytest.mark.parametrize("at_import", [True, False])
def test_each_line_appears_once(name, at_import, capsys):
    child, file = logging.getLogger("postroom").getChild("consumer"), StringIO()
    if at_import:
        logging.config.dictConfig(CONFIGURATIONS[name])

    with logging_to_stderr(Settings()) as observer:
        if not at_import:
            logging.config.dictConfig(CONFIGURATIONS[name])
        logging.root.addHandler(logging.StreamHandler(file))
        observer(Warned(about="test", problem="first", cure=""))
        child.error("second")

    for text in (capsys.readouterr().err, file.getvalue()):
        assert (text.count("first"), text.count("second")) == (1, 1)
