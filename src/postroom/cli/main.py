"""The `postroom` command."""

from postroom.cli.commands import (
    asyncapi,
    audit,
    cancel,
    console,
    consumers,
    dead,
    debezium,
    dev,
    doctor,
    erase,
    find,
    held,
    lab,
    monitor,
    pause,
    prune,
    reconcile,
    rehearse,
    replay,
    setup,
    show,
    status,
    topology,
    trigger,
    waiting,
    workers,
)
from postroom.cli.root import root_app

app = root_app()
for part in (setup.app, topology.app, workers.app, dev.app, monitor.app, status.app, doctor.app):
    app.add_typer(part)
for part in (console.app, find.app, show.app, reconcile.app, rehearse.app, asyncapi.app):
    app.add_typer(part)
app.add_typer(dead.app, name="dead")
app.add_typer(held.app, name="held")
for part in (pause.app, replay.app, waiting.app, cancel.app, prune.app, erase.app):
    app.add_typer(part)
for part in (trigger.app, consumers.app, audit.app, debezium.app, lab.app):
    app.add_typer(part)
