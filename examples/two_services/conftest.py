"""Run the tests on temporary SQLite files, with the real migrations and without any server."""

import os
from pathlib import Path
from tempfile import TemporaryDirectory

from alembic import command
from alembic.config import Config

folder = TemporaryDirectory()
os.environ["SHOP_DATABASE_URL"] = f"sqlite:///{folder.name}/shop.db"
os.environ["BILLING_DATABASE_URL"] = f"sqlite:///{folder.name}/billing.db"
os.environ["BROKER_URL"] = "memory:"
os.environ["PAYMENTS_URL"] = "http://payments.invalid"


def pytest_addoption(parser):
    parser.addoption("--update-contract", action="store_true", help="rewrite shop/asyncapi.json")


def pytest_sessionstart():
    for service in ("shop", "billing"):
        config = Config(Path(__file__).with_name("alembic.ini"), ini_section=service)
        command.upgrade(config, "head")
        command.check(config)  # fails if a model has changed without a migration


def pytest_unconfigure():
    folder.cleanup()
