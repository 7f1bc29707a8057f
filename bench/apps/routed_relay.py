"""An application without consumers. On RabbitMQ, it sends to a queue, like the textbook relay."""

from bench.apps.workload import Workload
from postroom import Postroom

workload = Workload.from_environment()
app = Postroom.from_url(workload.database, broker=workload.broker, routes=workload.routes())
