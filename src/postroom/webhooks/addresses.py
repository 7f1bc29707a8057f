"""Keep URLs that customers enter from reaching internal services."""

import socket
from collections.abc import Callable, Collection, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from postroom.errors import SettingsError
from postroom.webhooks.errors import WebhookFailed

Resolver = Callable[[str], Sequence[str]]
_UNICAST, _NAT64 = ip_network("2000::/3"), ip_network("64:ff9b::/96")
_INTERNAL = [
    *map(ip_network, ("192.0.0.0/24", "2001::/23")),  # `is_global` admits parts of these
    ip_network("168.63.129.16/32"),  # Azure's host agent
]


def resolve(host: str) -> list[str]:
    """Return the host's addresses; it blocks."""
    results = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(address[0]) for *_, address in results))


class AddressGuard:
    """The request must go to an address from `addresses`: a second lookup could give another."""

    def __init__(self, allowed: bool | Collection[str], resolver: Resolver) -> None:
        """`allowed` has the private networks that may be reached; True stands for all."""
        networks = ("0.0.0.0/0", "::/0") if allowed is True else allowed or ()
        try:
            self._allowed = [ip_network(network) for network in networks]
        except ValueError as error:
            raise SettingsError(
                'allow_private must be True, or a list such as ["10.1.0.0/16"]'
            ) from error
        self._resolver = resolver

    def addresses(self, host: str) -> Sequence[str]:
        """Resolve the host; raise WebhookFailed unless all its addresses may be reached."""
        addresses = self._resolver(host)
        for address in map(_unwrapped, addresses):
            if not _is_public(address) and not any(address in net for net in self._allowed):
                raise WebhookFailed(f"its address {address} is not public; see allow_private")
        return addresses


def _unwrapped(text: str) -> IPv4Address | IPv6Address:
    address = ip_address(text)
    if isinstance(address, IPv6Address) and (address.ipv4_mapped or address in _NAT64):
        return IPv4Address(address.packed[-4:])
    return address


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    is_unicast = (
        address in _UNICAST if isinstance(address, IPv6Address) else not address.is_multicast
    )
    return is_unicast and address.is_global and not any(address in net for net in _INTERNAL)
