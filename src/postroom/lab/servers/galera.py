"""Join MariaDB servers into a Galera cluster on loopback."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from uuid import uuid4

from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.servers.postgresql import free_port, own

_PROVIDERS = ("/usr/lib/galera/libgalera_smm.so", "/usr/lib64/galera-4/libgalera_smm.so")


def installed() -> str | None:
    """Return the path of the replication library, or None where it is not installed."""
    return next((path for path in _PROVIDERS if Path(path).exists()), None)


def start_nodes(nodes: Sequence[MysqlServer]) -> None:
    """Restart the idle first node, and start the others as its copies.

    Nodes with equal data need no state transfer, whose scripts MariaDB's core package lacks.
    """
    first, *others = nodes
    addresses = [f"127.0.0.1:{free_port()}" for _ in nodes]
    # One run as a cluster of its own writes the cluster's id into the data.
    first.stop()
    _start(first, addresses[0], members=())
    first.stop()
    for node in others:
        node.copy_data(first)
    _save_membership(nodes)
    with ThreadPoolExecutor() as threads:  # each node waits for the others
        list(threads.map(partial(_start, members=addresses), nodes, addresses))


def _save_membership(nodes: Sequence[MysqlServer]) -> None:
    """Write the file from which a cluster recovers after all its nodes have lost power."""
    node_ids = sorted(uuid4() for _ in nodes)
    members = "".join(f"member: {node_id} 0\n" for node_id in node_ids)
    view = f"#vwbeg\nview_id: 3 {node_ids[0]} 1\nbootstrap: 0\n{members}#vwend\n"
    for node, node_id in zip(nodes, node_ids, strict=True):
        path = node.data / "gvwstate.dat"
        path.write_text(f"my_uuid: {node_id}\n{view}")
        own(path)


def _start(node: MysqlServer, address: str, *, members: Sequence[str]) -> None:
    provider_options = (
        f"gmcast.listen_addr=tcp://{address}",
        f"ist.recv_addr=127.0.0.1:{free_port()}",
        "gcache.size=8M",
    )
    node.settings |= {
        "binlog-format": "ROW",
        "innodb-autoinc-lock-mode": "2",
        "wsrep-on": "ON",
        "wsrep-provider": str(installed()),
        "wsrep-provider-options": ";".join(provider_options),
        "wsrep-cluster-address": f"gcomm://{','.join(members)}",
        "wsrep-node-address": address,
        "wsrep-sst-method": "skip",
    }
    node.start()
