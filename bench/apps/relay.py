"""An application without consumers, for which `postroom run` only relays."""

from bench.apps.workload import Workload
from postroom import Postroom, Settings

workload = Workload.from_environment()
app = Postroom(Settings(store=workload.database, broker=workload.broker))
