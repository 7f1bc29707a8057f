import sys

import pytest

from tests.operations.contracts.services import Services


@pytest.fixture
def services(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    services = Services(tmp_path)
    yield services
    for name in services.modules:
        sys.modules.pop(name, None)
