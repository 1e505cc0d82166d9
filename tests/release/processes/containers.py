"""Workers in namespaces of their own, so that no other worker can see their processes."""

import os
import signal

from tests.release.processes.processes import Process, await_death, children_of

CONTAINER = (
    *("unshare", "--user", "--map-root-user", "--uts", "--pid", "--mount-proc", "--kill-child"),
    *("sh", "-c", 'hostname "pod-$(date +%N)"; "$@"; exit $?', "init"),
)
_namespaces: list[int] = []


def stop_container(container: Process) -> None:
    """Send SIGTERM to a container's main process."""
    (init,) = children_of(container.pid)
    os.kill(children_of(init)[0], signal.SIGTERM)


def kill_container(container: Process) -> None:
    """Kill all of a container's processes at once."""
    (init,) = children_of(container.pid)
    # Linux would give the namespace's number to the next container, which then seems the same.
    _namespaces.append(os.open(f"/proc/{init}/ns/pid", os.O_RDONLY))
    container.kill()
    await_death(init)
