import pytest

from postroom import Postroom


@pytest.fixture
def make_app(tmp_path):
    def make(driver="sqlite", **options):
        return Postroom.from_url(f"{driver}:///{tmp_path}/shop.db", broker="memory:", **options)

    return make
