"""The programs of the guides to frameworks and tests print what those pages show.

Each text file has a page's files and commands, with `...` in place of messages and tables.

docs/guides/django.md: "A handler runs in an atomic block that also records the message as handled"

Expected output:

    alembic: 4 as shown
    console: 2 as shown
    django-tasks: 3 as shown
    django: 10 as shown
    evolving-messages: 1 as shown
    flask: 8 as shown
    testing: 1 as shown
    tracing: 4 as shown
"""

from pathlib import Path

from shell import follow

for page in sorted(Path().glob("*.txt")):
    follow(page)
