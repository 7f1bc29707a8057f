"""The Service Bus stand-in with the key and the limits of Microsoft's emulator.

The limits are those of its quotas and of the schema of its Config.json. Its release 1.1.2 has
lowered the shortest lock to 5 seconds. Whatever exceeds a limit is refused, and logged.
"""

import logging
from dataclasses import replace

from postroom.lab.servers.servicebus import ServiceBusServer
from postroom.lab.servers.servicebus.errors import Condition, Refused

CONNECTIONS = 10
ENTITIES = 50


class Emulator(ServiceBusServer):
    """Its `log()` is empty unless a client has exceeded a limit."""

    def _serve(self, command):
        super()._serve([command[0], "-P", __file__, *command[3:]])

    def at_own_ports(self, url):
        """Return a URL or connection string of Microsoft's emulator with this server's ports."""
        for address in ("127.0.0.1:5672", "localhost"):
            url = url.replace(address, f"127.0.0.1:{self.port}")
        return url.replace("management=5300", f"management={self.management_port}")


def _require(name, value, least, most):
    if not least <= value <= most:
        text = f"{name} is {value}, but must be between {least} and {most}."
        logging.getLogger(__name__).error(text)
        raise Refused(Condition.OUT_OF_RANGE, text)


def _main():
    # These need Qpid Proton, without which the tests are skipped.
    from postroom.lab.servers.servicebus import __main__ as program  # noqa: PLC0415
    from postroom.lab.servers.servicebus import access, management  # noqa: PLC0415

    class Settings(management.Settings):
        def __init__(self, kind, tier, given):
            defaults = {
                "DefaultMessageTimeToLive": "PT1H",
                "DuplicateDetectionHistoryTimeWindow": "PT20S",
                "MaxSizeInMegabytes": "100",
            }
            super().__init__(kind, tier, defaults | {k: v for k, v in given.items() if v})
            _require("MaxDeliveryCount", self.max_deliveries, 1, 10)
            _require("LockDuration", self.lock_duration, 5, 300)
            _require("DefaultMessageTimeToLive", self.time_to_live, 300, 3600)
            if kind != "Subscription":
                _require("DuplicateDetectionHistoryTimeWindow", self.duplicate_window, 5, 300)

    class Namespace(program.Namespace):
        def create(self, path, name, settings):
            kinds = [settings.kind, *(entity.settings.kind for entity in self.entities.values())]
            _require("queues and topics", len(kinds) - kinds.count("Subscription"), 0, ENTITIES)
            return super().create(path, name, settings)

    class Connection(program.Connection):
        def connection_made(self, transport):
            super().connection_made(transport)
            try:
                _require("connections", len(self._connections), 1, CONNECTIONS)
            except Refused:
                transport.abort()

    access.POLICIES["root"] = replace(access.POLICIES["root"], key="SAS_KEY_VALUE")
    management.Settings, program.Namespace, program.Connection = Settings, Namespace, Connection
    program.main()


if __name__ == "__main__":
    _main()
