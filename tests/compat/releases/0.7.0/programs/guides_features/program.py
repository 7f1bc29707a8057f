"""The programs of the guides to single features print what those pages show.

Each text file has a page's files and commands, with `...` in place of messages and tables.

docs/guides/reconcile.md: "The command exits with 1 if a message is missing or nothing could be
compared"

Expected output:

    archive: 6 as shown
    cloudevents: 3 as shown
    erase: 5 as shown
    existing-formats: 3 as shown
    outboxes: 3 as shown
    own-loop: 2 as shown
    reconcile: 7 as shown
    restore: 9 as shown
    saga: 3 as shown
    sensitive: 4 as shown
    use-cases: 3 as shown
    webhooks: 3 as shown
    windows: 3 as shown
"""

from pathlib import Path

from shell import follow

for page in sorted(Path().glob("*.txt")):
    follow(page)
