"""The programs of the guides that wait for a delay print what those pages show.

Each text file has a page's files and commands, with `...` in place of messages and tables.

docs/guides/external-calls.md: "Pass the service the idempotency key, which every repeat shares."

Expected output:

    external-calls: 5 as shown
    from-celery: 3 as shown
    running-work: 3 as shown
    unique: 7 as shown
"""

from pathlib import Path

from shell import follow

for page in sorted(Path().glob("*.txt")):
    follow(page)
