"""Procrastinate's task; as a program, it creates the tables and defers the backlog."""

import logging

from procrastinate import App, PsycopgConnector

from bench.apps.task_bodies import work, workload

logging.getLogger("procrastinate").setLevel(logging.WARNING)  # no line for each job
app = App(connector=PsycopgConnector(conninfo=workload.database, max_size=workload.concurrency))
task = app.task(work)

if __name__ == "__main__":
    with app.open():
        app.schema_manager.apply_schema()
        task.batch_defer(*({"number": number} for number in range(workload.messages)))
