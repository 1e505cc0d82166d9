"""Private clusters. Each listens only on the loopback address, and none uses multicast."""

import json
import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch
from urllib.request import ProxyHandler, Request, build_opener

import psutil  # type: ignore[import-untyped]  # it ships no types
from django.db import connection

from testproject.devmysql import WITHOUT_SYNC, PrivateMySQL
from testproject.devpostgres import free_port
from tests.support.waiting import until

GALERA = Path("/usr/lib/galera/libgalera_smm.so")
HOST = "127.0.0.1"
#: Galera's script for a state transfer. Each node starts as a copy of the first one, so this only
#: passes on their position, and Galera sends the rest. The usual scripts cannot run as root.
STATE_TRANSFER_SCRIPT = """#!/bin/sh
note=$(dirname "$0")/position
while [ $# -gt 0 ]; do
  case $1 in --role) role=$2;; --gtid) position=$2;; --address) address=$2;; esac
  shift
done
if [ "$role" = donor ]; then
  echo "$position 0" > "$note"; echo continue; echo "done $position"
else
  echo "ready $address"
  timeout 60 sh -c 'until [ -s "$0" ]; do sleep 0.1; done' "$note" && cat "$note" && rm "$note"
fi
"""


def kill_tree(process):
    """Kill a process and all its descendants at once, as the loss of their machine would."""
    if process.poll() is None:
        root = psutil.Process(process.pid)
        # Patroni detaches its PostgreSQL, which stays recognisable by its folder.
        folder = Path(root.cwd())
        processes = [root, *root.children(recursive=True)]
        with suppress(OSError, psutil.NoSuchProcess):
            server = psutil.Process(int((folder / "data/postmaster.pid").read_text().split()[0]))
            processes += [server, *server.children()]
        for member in processes:
            with suppress(psutil.NoSuchProcess):
                member.kill()
        process.wait()


@contextmanager
def run_unprivileged(*command, files):
    """Run a program in a new folder with these files. Under root, it runs as nobody."""
    with tempfile.TemporaryDirectory() as folder:
        account = {}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            account = {"user": nobody.pw_uid, "group": nobody.pw_gid}
            shutil.chown(folder, **account)
        for name, text in files.items():
            Path(folder, name).write_text(text.replace("FOLDER", folder))
        log = Path(folder, "log")
        with log.open("wb") as log_file:
            environ = {"PATH": os.defpath, "HOME": folder}
            process = subprocess.Popen(
                command, cwd=folder, env=environ, stdout=log_file, stderr=log_file, **account
            )
        try:
            yield process
        finally:
            kill_tree(process)
            print(*log.read_text().splitlines()[-15:], sep="\n")  # noqa: T201 - shown on failure


@contextmanager
def galera_cluster() -> Iterator[list[PrivateMySQL]]:
    """Three nodes that each accept writes, with an empty database ``shop``."""
    addresses = [f"{HOST}:{free_port()}" for _ in range(3)]
    with ExitStack() as stack:
        script = Path(stack.enter_context(tempfile.TemporaryDirectory()), "wsrep_sst_copied")
        script.write_text(STATE_TRANSFER_SCRIPT)
        script.chmod(0o755)
        stack.enter_context(patch.dict(os.environ, PATH=f"{script.parent}:{os.environ['PATH']}"))
        nodes: list[PrivateMySQL] = []
        for address in addresses:
            options = (
                f"gmcast.listen_addr=tcp://{address};ist.recv_addr={HOST}:{free_port()};"
                "gcache.size=32M"
            )
            settings = {
                **WITHOUT_SYNC,
                "innodb-log-file-size": "16M",
                "binlog-format": "ROW",
                "innodb-autoinc-lock-mode": "2",
                "wsrep-on": "ON",
                "wsrep-provider": str(GALERA),
                "wsrep-provider-options": options,
                "wsrep-node-address": address,
                "wsrep-cluster-address": "gcomm://" + ",".join(addresses[: len(nodes)]),
                "wsrep-sst-method": "copied",
                "wsrep-sst-receive-address": address,
            }
            nodes.append(PrivateMySQL("mariadb", settings=settings))
            stack.callback(nodes[-1].close)
        nodes[0].start()
        nodes[0].stop()
        for node in nodes[1:]:
            data = [server.log_path.with_name("data") for server in (nodes[0], node)]
            shutil.copytree(*data, ignore=shutil.ignore_patterns("galera.cache"))
        for node in nodes:
            node.start()
            until(partial(has_joined, node), what="the node has joined the cluster")
        nodes[0].create_database("shop")
        yield nodes


def has_joined(node):
    try:
        return read_status_variable(node, "wsrep_local_state_comment") == "Synced"
    except connection.Database.OperationalError:  # A joining node may drop its connections.
        return False


def read_status_variable(node, name):
    with node.connect() as session:
        cursor = session.cursor()
        cursor.execute("SHOW GLOBAL STATUS LIKE %s", [name])
        return cursor.fetchone()[1]


@contextmanager
def haproxy(program, nodes) -> Iterator[int]:
    """HAProxy, which sends all connections to the first node that answers. Yields its port."""
    port = free_port()
    lines = ["listen galera", f"bind {HOST}:{port}", "mode tcp", "timeout connect 2s"]
    lines += ["timeout client 1h", "timeout server 1h", "option mysql-check user root"]
    lines += ["default-server check inter 1s on-marked-down shutdown-sessions"]
    lines += [
        f"server node{number} {HOST}:{node.port} {'backup' if number else ''}"
        for number, node in enumerate(nodes)
    ]
    with run_unprivileged(
        program, "-f", "config", files={"config": "\n".join(lines) + "\n"}
    ) as process:
        until(lambda: psutil.Process(process.pid).net_connections(), what="HAProxy listens")
        yield port


class PatroniMember:
    """A PostgreSQL under Patroni."""

    def __init__(self):
        self.port, self.api = free_port(), f"{HOST}:{free_port()}"
        self.process = None

    def has_role(self, role):
        try:
            build_opener(ProxyHandler({})).open(f"http://{self.api}/{role}", timeout=5).close()
        except OSError as error:
            getattr(error, "close", int)()
            return False
        return True

    def change_cluster_settings(self, **settings):
        """Change the settings of the whole cluster."""
        request = Request(
            f"http://{self.api}/config", json.dumps(settings).encode(), method="PATCH"
        )
        build_opener(ProxyHandler({})).open(request, timeout=30).close()

    def config(self, *, etcd, programs):
        timing = {"ttl": 20, "loop_wait": 1, "retry_timeout": 8}
        return {
            "scope": "shop",
            "name": f"member{self.port}",
            "restapi": {"listen": self.api, "connect_address": self.api},
            "etcd3": {"host": etcd},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {**timing, "synchronous_mode": True},
                "initdb": [{"encoding": "UTF8"}, {"auth": "trust"}, "no-sync"],
            },
            "postgresql": {
                "listen": f"{HOST}:{self.port}",
                "connect_address": f"{HOST}:{self.port}",
                "data_dir": "FOLDER/data",
                "pgpass": "FOLDER/pgpass",
                "bin_dir": str(programs),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "parameters": {"unix_socket_directories": "FOLDER", "fsync": "off"},
            },
        }


@contextmanager
def patroni_cluster(program, *, etcd, programs) -> Iterator[list[PatroniMember]]:
    """A leader and its synchronous standby, in this order."""
    client, peer = f"{HOST}:{free_port()}", f"http://{HOST}:{free_port()}"
    options = (
        *(
            f"--{role_option}-client-urls=http://{client}"
            for role_option in ("listen", "advertise")
        ),
        *(f"--{role_option}-peer-urls={peer}" for role_option in ("listen", "initial-advertise")),
        f"--initial-cluster=default={peer}",
    )
    members = [PatroniMember(), PatroniMember()]
    with ExitStack() as stack:
        stack.enter_context(run_unprivileged(etcd, *options, files={}))
        for member, role in zip(members, ("primary", "synchronous"), strict=True):
            files = {"config.yml": json.dumps(member.config(etcd=client, programs=programs))}
            member.process = stack.enter_context(
                run_unprivileged(program, "config.yml", files=files)
            )
            until(lambda m=member, role=role: m.has_role(role), seconds=120, what=role)
        yield members
