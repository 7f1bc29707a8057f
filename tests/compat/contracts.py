"""Write an AsyncAPI document, which other services keep in their repositories."""

import subprocess
import sys

SHOP = """
from dataclasses import dataclass
from decimal import Decimal

from postroom import Postroom, message

@message("shop.order-placed", key="city", revision=2)
@dataclass
class OrderPlaced:
    city: str
    total: Decimal
    coupon: {coupon}

app = Postroom.from_url("sqlite:///shop.db", broker="memory:", sends=[OrderPlaced])
app.consumer("billing").on(OrderPlaced)(lambda _order: None)
"""


def run(folder, *arguments, coupon="str | None"):
    """Run a command on a shop whose field `coupon` has this annotation."""
    (folder / "shop.py").write_text(SHOP.format(coupon=coupon))
    command = [sys.executable, "-m", "postroom", "--app", "shop:app", *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def record(folder):
    result = run(folder, "asyncapi", "--title", "Shop")
    result.check_returncode()
    return result.stdout
