"""A second host, simulated by a network namespace, with a link that can be cut."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv4Address

from testproject.devpostgres import PrivatePostgres
from tests.support.network_changes import changing_network

#: The range that is reserved for tests of networks has room for this many links.
_FIRST_ADDRESS, _LINKS = IPv4Address("198.18.0.0"), 2**15
_UNUSED_MAC_ADDRESS = "02:00:00:00:00:01"


class RemoteHost:
    """The other host. Commands that begin with ``prefix`` run there."""

    @changing_network()
    def __init__(self) -> None:
        """Create it. Raises ``OSError`` or ``CalledProcessError`` where that is not permitted."""
        pid = os.getpid()
        link = self._link = f"bw{pid}"
        self.local_address, self.remote_address = (
            _FIRST_ADDRESS + pid % _LINKS * 4 + end for end in (1, 2)
        )
        _run_ip(f"netns add {link}")
        try:
            self._namespace = os.open(f"/var/run/netns/{link}", os.O_RDONLY)
            self.prefix = ("nsenter", f"--net=/proc/{pid}/fd/{self._namespace}")
            _run_ip(f"link add {link} type veth peer name {link} netns {link}")
        finally:
            # Without a name, it ends with its last process, even if this one is killed.
            _run_ip(f"netns delete {link}")
        for prefix, address in (((), self.local_address), (self.prefix, self.remote_address)):
            _run_ip(f"address add {address}/30 dev {link}", prefix)
            # An IPv6 address would appear a second later. Not every kernel has IPv6.
            with suppress(subprocess.CalledProcessError):
                _run_ip(f"link set {link} addrgenmode none", prefix)
            _run_ip(f"link set {link} up", prefix)

    @changing_network()
    def close(self) -> None:
        _run_ip(f"link delete {self._link}")
        os.close(self._namespace)

    def enter(self) -> None:
        """Move the calling thread, and everything that it starts later, to that host."""
        assert ctypes.CDLL(None).setns(self._namespace, 0) == 0

    def translate_address(self, address: str) -> str:
        """Return an address or URL of this host as the other one needs it."""
        return address.replace("127.0.0.1", str(self.local_address))

    def postgres_config_lines(self) -> dict[str, str]:
        """Return the lines that let a PostgreSQL serve the other host, by their files."""
        return {
            "postgresql.conf": f"listen_addresses = '127.0.0.1,{self.local_address}'",
            "pg_hba.conf": f"host all all {self.remote_address}/32 trust",
        }

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """Lose all packets in both directions. Connections stay open, and nobody gets an error."""
        sides = (((), self.remote_address), (self.prefix, self.local_address))
        for prefix, other in sides:
            _run_ip(
                f"neighbour replace {other} lladdr {_UNUSED_MAC_ADDRESS} dev {self._link}", prefix
            )
        try:
            yield
        finally:
            for prefix, other in sides:
                _run_ip(f"neighbour delete {other} dev {self._link}", prefix)


@contextmanager
def host_if_permitted() -> Iterator[RemoteHost | None]:
    """Another host, or ``None`` without the permission."""
    try:
        host = RemoteHost()
    except OSError, subprocess.CalledProcessError:
        host = None
    try:
        yield host
    finally:
        if host is not None:
            host.close()


@contextmanager
def remote_host_for(server: PrivatePostgres) -> Iterator[RemoteHost | None]:
    """A host that reaches ``server`` after a restart of it, or ``None`` without the permission."""
    with host_if_permitted() as host, ExitStack() as stack:
        if host is not None:
            for name, line in host.postgres_config_lines().items():
                path = server.data_dir / name
                stack.callback(path.write_text, path.read_text())
                path.write_text(f"{path.read_text()}{line}\n")
            server.restart()
        yield host


def _run_ip(command: str, prefix: tuple[str, ...] = ()) -> None:
    subprocess.run([*prefix, "ip", *command.split()], check=True, capture_output=True)
