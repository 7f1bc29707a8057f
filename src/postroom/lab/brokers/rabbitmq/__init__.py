"""RabbitMQ as the shop's broker: provide servers, and isolate shops on them."""

import secrets
from collections.abc import Mapping, Sequence

from postroom.lab.brokers.base import BrokerBackend, UrlFactory
from postroom.lab.brokers.rabbitmq import cluster
from postroom.lab.brokers.rabbitmq.cluster import RabbitmqCluster
from postroom.lab.brokers.rabbitmq.shop import DELAYS, NAMES, VHOST, RabbitmqShop, build_url
from postroom.lab.brokers.urls import split_options
from postroom.lab.servers.rabbitmq import PID_FILES, any_server, ask, make_vhost

_MANAGEMENT = "15672"
SETTINGS: Mapping[str, str] = {"max_message_size": "400000"}
"""The server's size limit in bytes: above most scenarios' messages, below the outbox's limit."""


class RabbitmqBackend(BrokerBackend):
    """Isolates each shop with a virtual host, or with unique names if it cannot create one."""

    def url_factory(self, url: str) -> UrlFactory:
        """Return a `UrlFactory` that maps each name to a virtual host."""
        server, management = _split_options(url)

        def vhost(name: str, shared: bool) -> str:
            own = f"{server.rpartition('/')[0]}/{name}"
            return build_url(own, cleanup=VHOST, management=management, shared=shared)

        return vhost

    def attach(self, url: str) -> tuple[UrlFactory, Sequence[str]]:
        """Use new virtual hosts if the user may create them, else unique names in the URL's."""
        server, management = _split_options(url)
        if _can_create_vhosts(server, management):
            return self.url_factory(url), ()

        def names(name: str, shared: bool) -> str:
            return build_url(
                server, exchange=name, cleanup=NAMES, management=management, shared=shared
            )

        # The virtual host shares its delay queues: remove them only if the lab creates them.
        delays = build_url(server, cleanup=DELAYS, management=management)
        return names, () if RabbitmqShop(delays).has_delays() else (delays,)


def _split_options(url: str) -> tuple[str, str]:
    """Return the URL with its virtual host, and the management plugin's port."""
    server, options = split_options(url)
    # A URL without a path means the virtual host `/`.
    server = server if "/" in server.partition("://")[2] else f"{server}/"
    return server, options.get("management", _MANAGEMENT)


def _can_create_vhosts(url: str, management: str) -> bool:
    """Test whether this user may create a virtual host."""
    server = f"{url}?management={management}"
    name = f"postroom-lab-{secrets.token_hex(4)}"
    try:
        make_vhost(server, name)
        ask(server, "DELETE", f"/vhosts/{name}")
    except OSError, ValueError:
        return False
    return True


BACKEND = RabbitmqBackend(
    server=lambda home: any_server(home=home, settings=SETTINGS),
    shop=RabbitmqShop,
    pid_files=PID_FILES,
    cluster=RabbitmqCluster,
    cluster_pid_files=cluster.PID_FILES,
)
