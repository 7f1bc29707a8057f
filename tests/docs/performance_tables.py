"""The performance tables and charts, from bench/results/.

`python -m tests.docs.performance_tables` writes them.
"""

from bench.report import recorded, rounded
from tests.docs import race_chart, sizing_chart
from tests.docs.generated import ROOT, filled, markdown_table
from tests.docs.sizing_rule import PROCESSES, points, rule, suite_of

PAGES = (
    ROOT / "docs/explain/performance.md",
    ROOT / "README.md",
    ROOT / "docs/contributing/benchmarks.md",
)
CHARTS = {
    ROOT / "docs/images/race.svg": race_chart.chart,
    ROOT / "docs/images/sizing.svg": sizing_chart.chart,
}
USAGE = ("Rate", "Its CPU", "PostgreSQL's CPU", "Memory")


def ranged(suite, name):
    return recorded(suite)[name].summary


def median(suite, name):
    result = recorded(suite)[name]
    return rounded(result.value) + result.unit


def usage(suite, case):
    names = [f"{case}: {kind}" for kind in ("CPU", "database CPU", "memory")]
    others = [median(suite, name) if name in recorded(suite) else "" for name in names]
    return [ranged(suite, f"{case}: rate"), *others]


def race():
    rows = [
        ("RabbitMQ, default", "RabbitMQ, Postroom default", "one at a time"),
        (
            "RabbitMQ, default, 10 ms wait",
            "RabbitMQ with a wait, Postroom default",
            "one at a time",
        ),
        ("Kafka, default", "Kafka, Postroom default", "per partition"),
        ("Kafka, default, 10 ms wait", "Kafka with a wait, Postroom default", "one at a time"),
        ("Kafka, default, 10 ms wait", "Kafka with a wait, Postroom default", "per partition"),
        ("RabbitMQ", "RabbitMQ, Postroom", "one at a time"),
        ("RabbitMQ", "RabbitMQ, Postroom", "unordered"),
        ("RabbitMQ, `batch=100`", "RabbitMQ, Postroom batch=100", "unordered"),
        ("RabbitMQ, 10 ms wait", "RabbitMQ with a wait, Postroom", "one at a time"),
        ("RabbitMQ, 10 ms wait", "RabbitMQ with a wait, Postroom", "unordered"),
        ("Kafka", "Kafka, Postroom", "per partition"),
        ("Kafka, `batch=100`", "Kafka, Postroom batch=100", "batches"),
        ("Kafka, 10 ms wait", "Kafka with a wait, Postroom", "one at a time"),
        ("Kafka, 10 ms wait", "Kafka with a wait, Postroom", "per partition"),
    ]
    yield "Postroom on", "Against FastStream", "Ratio of the rates"
    for label, case, peer in rows:
        yield label, peer, ranged("consume", f"{case} / FastStream {peer}")


def end_to_end():
    yield "Services", "Highest steady rate", "p50", "p99"
    for case in [name[: -len(": rate")] for name in recorded("end-to-end") if ": rate" in name]:
        yield case, *(ranged("end-to-end", f"{case}: {kind}") for kind in ("rate", "p50", "p99"))


def tasks():
    yield "Work", "Postroom", "Compared with", "Ratio"
    for name, ratio in recorded("tasks").items():
        work, _, peer = name.partition(", Postroom / ")
        if peer and peer != "baseline":
            ours = median("tasks", f"{work}, Postroom: rate")
            theirs = median("tasks", f"{work}, {peer}: rate")
            yield work, ours, f"{peer}: {theirs}", ratio.summary


def debezium():
    yield "Publisher", *USAGE
    for system in ("Postroom", "Debezium"):
        yield system, *usage("debezium", system)


def steady_race():
    peers = {"Relay": ("textbook", "the textbook relay"), "Consumer": ("FastStream", "FastStream")}
    kinds = ("total CPU", "p50")
    yield "Postroom", "Messages a second", "Ratio of the CPU times", "Ratio of the p50"
    for process, (peer, label) in peers.items():
        for rate in ("5", "20", "200"):
            ratio = f"{process}, Postroom / {peer}"
            ratios = (ranged("steady", f"{ratio}: {kind} at {rate}/s") for kind in kinds)
            yield f"{process} against {label}", rate, *ratios


def steady():
    yield "Process", "Idle", "5/s", "20/s", "200/s", "p50 at 20/s", "Statements a message at 20/s"
    for case, label in PROCESSES.items():
        names = [f"{case}: share of a core at {rate}" for rate in ("idle", "5/s", "20/s", "200/s")]
        names.append(f"{case}: p50 at 20/s")
        names.append(f"Statements: {case.lower()}: statements at 20/s")
        suite = suite_of(case)
        yield label, *(median(suite, name) if name in recorded(suite) else "" for name in names)


def steady_tasks():
    figures = {
        "Idle CPU": "share of a core at idle",
        "CPU at 5/s": "total CPU at 5/s",
        "CPU at 20/s": "total CPU at 20/s",
        "p50 at 20/s": "p50 at 20/s",
    }
    yield "Task", "Against", *figures
    for stack in ("Async", "Sync", "Django"):
        for peer in ("Procrastinate", "PgQueuer"):
            ratio = f"{stack} task, Postroom / {peer}"
            yield (
                stack,
                peer,
                *(ranged("steady-tasks", f"{ratio}: {kind}") for kind in figures.values()),
            )


def growth():
    ratios = {}
    for name, result in recorded("growth").items():
        database, shape, sizes, _ = name.split(", ")
        ratios.setdefault((f"`{shape}`", sizes), {})[database, name.rpartition(": ")[2]] = result
    columns = [
        (database, unit) for database in ("PostgreSQL", "MySQL") for unit in ("buffers", "rows")
    ]
    yield "Shape", "Sizes", *(f"{database}'s {unit}" for database, unit in columns)
    for labels, results in ratios.items():
        yield *labels, *(results[column].summary if column in results else "" for column in columns)


def sizing_rule():
    yield "Process", "`idle`", "`single`", "`plateau`", "`backlog`", "Measured up to"
    for case, label in PROCESSES.items():
        constants = (rounded(millis) if millis else "" for millis in rule(case))
        yield label, *constants, f"{rounded(points(case)[-1].rate)}/s"


def sizing():
    rows = [
        ("Consumer on RabbitMQ, async SQLAlchemy", "consume", "RabbitMQ, Postroom"),
        ("The same with `batch=100`", "consume", "RabbitMQ, Postroom batch=100"),
        ("Consumer on RabbitMQ, sync SQLAlchemy", "consume", "RabbitMQ, Postroom sync"),
        ("The same with `batch=100`", "consume", "RabbitMQ, Postroom sync batch=100"),
        ("Consumer on RabbitMQ, Django", "consume", "RabbitMQ, Postroom Django"),
        ("The same with `batch=100`", "consume", "RabbitMQ, Postroom Django batch=100"),
        ("The same with `bulk_create`", "consume", "RabbitMQ, Postroom Django on_batch"),
        ("Consumer on Kafka, async SQLAlchemy", "consume", "Kafka, Postroom"),
        ("The same with `batch=100`", "consume", "Kafka, Postroom batch=100"),
        ("Relay to RabbitMQ", "relay", "RabbitMQ, Postroom"),
        ("The same with a single key", "relay", "RabbitMQ, one key"),
        ("Relay to Kafka", "debezium", "Postroom"),
        ("Relay to NATS", "relay", "NATS, Postroom"),
        ("Relay to Redis", "relay", "Redis, Postroom"),
        ("Producer that inserts a row, async SQLAlchemy", "put", "without"),
        ("The same with a `put`", "put", "with a put"),
        ("The README's `shop.py`, on SQLite", "embedded", "shop.py"),
    ]
    yield "Process", *USAGE
    for label, suite, case in rows:
        yield label, *usage(suite, case)


def memory():
    yield "Consumer", "After 40,000", "After 200,000"
    for suite, option in (("memory-unbatched", ""), ("memory", ", `batch=100`")):
        for broker in ("RabbitMQ", "Kafka"):
            peaks = (median(suite, f"{broker}: {kind}") for kind in ("early memory", "memory"))
            yield broker + option, *peaks


def advice():
    rows = {
        "batch": ("One insert", "`batch=100`"),
        "concurrency": ("A 100 ms handler", "`concurrency=32`"),
        "partitions": ("The same in three processes", "`partitions=12`"),
        "key": ("A 30 ms handler and one key", "1,000 keys"),
    }
    yield "Backlog", "Change", "Before", "After"
    for name, labels in rows.items():
        yield *labels, *(median("advice", f"{name}, {when}: rate") for when in ("before", "after"))


def headlines():
    rows = [
        ("RabbitMQ", "RabbitMQ", "one at a time", "unordered"),
        ("The same, and a wait of 10 ms", "RabbitMQ with a wait", "one at a time", "unordered"),
        ("Kafka, four partitions", "Kafka", "per partition", None),
        ("The same, and a wait of 10 ms", "Kafka with a wait", "per partition", None),
    ]

    def rate(case):
        name = f"{case}: rate"
        return median("consume", name) if name in recorded("consume") else ""

    ours = {
        "Postroom": "Postroom default",
        "With `concurrency=8`": "Postroom",
        "And `batch=100`": "Postroom batch=100",
    }
    yield "Broker", *ours, "FastStream in order", "FastStream unordered"
    for label, scenario, *peers in rows:
        systems = [*ours.values(), *(f"FastStream {peer}" for peer in peers)]
        yield label, *(rate(f"{scenario}, {system}") for system in systems)


TABLES = {
    "race": (race, "consume"),
    "end to end": (end_to_end, "end-to-end"),
    "tasks": (tasks, "tasks"),
    "debezium": (debezium, "debezium"),
    "steady race": (steady_race, "steady"),
    "steady tasks": (steady_tasks, "steady-tasks"),
    "steady": (steady, "steady steady-tasks"),
    "rule": (sizing_rule, "steady steady-tasks consume relay"),
    "growth": (growth, "growth"),
    "sizing": (sizing, "consume relay debezium put embedded"),
    "memory": (memory, "memory memory-unbatched"),
    "advice": (advice, "advice"),
    "headlines": (headlines, "consume"),
}
"""The headings and rows of each table, and the suites that measure it."""


def table(name):
    build, suites = TABLES[name]
    headings, *rows = build()
    return f"{markdown_table(headings, rows)}\nMeasured with `make bench ARGS='{suites}'`.\n"


if __name__ == "__main__":
    for path, draw in CHARTS.items():
        path.write_text(draw(), "utf-8")
    for page in PAGES:
        page.write_text(filled(page, table), "utf-8")
