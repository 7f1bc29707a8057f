"""Describe what the Flask extension adds to an application, and the keys that it reads."""

import inspect

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from postroom import Postroom
from postroom.errors import SettingsError
from postroom.integrations.flask import FlaskPostroom
from tests.compat import api


def _application(folder, **config):
    app = Flask("shop", instance_path=str(folder))
    app.config.update(SQLALCHEMY_DATABASE_URI="sqlite:///shop.db", **config)
    FlaskPostroom(SQLAlchemy(app), app)
    return app


def _is_known(folder, key):
    try:
        _application(folder, **{key: None})
    except SettingsError as error:
        return f"{key} is unknown" not in str(error)
    return True


def _task_names(folder):
    """Waiting calls are stored under a task's default name and consumer."""

    def send_welcome(): ...

    database = SQLAlchemy()
    postroom = FlaskPostroom(database)
    task = postroom.task(send_welcome)
    app = Flask("shop", instance_path=str(folder))
    app.config.update(SQLALCHEMY_DATABASE_URI="sqlite:///shop.db")
    database.init_app(app)
    postroom.init_app(app)
    return f"name={task.name} consumer={task.consumer.name}"


def describe(folder):
    assert not _is_known(folder, "POSTROOM_NONSENSE"), "unknown keys are no longer detected"
    arguments = {*inspect.signature(Postroom.from_engine).parameters}
    arguments |= api.unpacked_options(Postroom.from_engine)
    keys = sorted(f"POSTROOM_{name.upper()}" for name in arguments)
    app = _application(folder)
    return {
        "commands": " ".join(sorted(app.cli.commands)),
        "extensions": " ".join(sorted(app.extensions.keys() - {"sqlalchemy"})),
        "task": _task_names(folder),
        "config": " ".join(key for key in keys if _is_known(folder, key)),
    }
