"""The programs of the README, the tutorial and the first guides print what those pages show.

Each text file has a page's files and commands, with `...` in place of messages and tables.

docs/tutorial.md: "The inbox recognized the id, so there is no second bill."

Expected output:

    application: 6 as shown
    consumers: 6 as shown
    domain-events: 5 as shown
    failures: 6 as shown
    middleware: 3 as shown
    monitoring: 4 as shown
    one-database: 3 as shown
    periodic: 4 as shown
    readme: 3 as shown
    run: 3 as shown
    sqlalchemy: 3 as shown
    tasks: 3 as shown
    tutorial: 16 as shown
"""

from pathlib import Path

from shell import follow

for page in sorted(Path().glob("*.txt")):
    follow(page)
