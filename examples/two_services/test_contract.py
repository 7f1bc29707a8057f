"""The shop's document is current, and billing can read everything that it describes."""

import subprocess
import sys
from pathlib import Path

FOLDER = Path(__file__).parent
DOCUMENT = FOLDER / "shop/asyncapi.json"


def postroom(*arguments):
    command = [sys.executable, "-m", "postroom", *arguments]
    done = subprocess.run(command, cwd=FOLDER, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_document_is_current(pytestconfig):
    current = postroom("--app", "shop.api", "asyncapi", "--title", "Shop")
    if pytestconfig.getoption("update_contract", default=False):
        DOCUMENT.write_text(current)

    assert DOCUMENT.read_text() == current, "run pytest --update-contract, and read the diff"


def test_billing_reads_what_the_shop_sends():
    report = postroom("--app", "billing.worker", "rehearse", "--against", DOCUMENT, "--strict")

    assert "shop.order-placed" in report
