import json
import os
import socketserver
import subprocess
import sys
import threading

import pytest

pytestmark = pytest.mark.long

MAIN = ["shell", "-c", "from tests.release.combinations.hosts import main; main()"]
HOSTS = {
    "runpumps": MAIN,
    "processes": MAIN,
    "with_pumps": MAIN,
    "harness": ["test", "--keepdb", "tests.release.combinations.hosts.InHarness"],
    "call_command": ["test", "--keepdb", "tests.release.combinations.hosts.ByCallCommand"],
}
#: Refused before the first row. All other cells work.
REFUSED = dict.fromkeys(
    ("atomic.chunks", "atomic.waits"), "backwave_django.core.errors.InsideTransaction"
)


class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(line)


@pytest.fixture
def echo_port():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield str(server.server_address[1])
        server.shutdown()


@pytest.mark.parametrize("host", HOSTS)
def test_each_body_works_as_each_kind_of_job(host, child_environ, echo_port, database_vendor):
    environ = {
        **child_environ,
        "DJANGO_SETTINGS_MODULE": "tests.release.combinations.settings",
        "ECHO_PORT": echo_port,
        "HOST_NAME": host,
    }
    if (host, database_vendor) == ("processes", "sqlite"):
        environ["WITHOUT_KIND"] = "atomic"  # runpumps refuses to start with them.
    command = [sys.executable, "-m", "django", *HOSTS[host]]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    cells = json.loads(done.stdout.partition(f"{os.linesep}cells ")[2].splitlines()[0])
    assert len(cells) >= 40
    assert cells == {name: REFUSED.get(name, "works") for name in cells}, done.stderr
