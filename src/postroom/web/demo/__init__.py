"""A small live shop with a few failures, for `postroom console --demo`."""

from postroom.web.demo.running import running_shop
from postroom.web.demo.shop import Shop

__all__ = ["Shop", "running_shop"]
