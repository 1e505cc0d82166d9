"""Makes the private servers ask for TLS and a password, as hosted ones do.

The servers refuse the benchmark's user without TLS, so no driver can fall back to plain text.
"""

import os
import secrets
import shutil
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
from django.core.management.base import CommandError

from testproject.devmysql import PrivateMySQL
from testproject.devpostgres import PrivatePostgres

USER = "bench"


def find_postgres_with_tls() -> Path:
    """Return the folder of an installed PostgreSQL. That of the wheel is built without TLS."""
    if chosen := os.environ.get("POSTGRES_BIN"):
        return Path(chosen)
    of_debian = max(Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin/postgres"), default=None)
    if program := shutil.which("postgres") or of_debian:
        return Path(program).resolve().parent
    raise CommandError(
        "--tls needs an installed PostgreSQL. Run: apt-get install postgresql, or install "
        "conda-forge's postgresql and set POSTGRES_BIN to its bin folder."
    )


class Credentials:
    """A new password, and a new certificate with a 2,048-bit RSA key in ``directory``."""

    def __init__(self, directory: Path) -> None:
        if not shutil.which("openssl"):
            raise CommandError("--tls needs openssl on the PATH.")
        self.certificate = directory / "server.crt"
        self._key = directory / "server.key"
        self._users = directory / "users.txt"
        self._directory = directory
        self._password = secrets.token_hex()
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes"]
        command += ["-subj", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1"]
        command += ["-keyout", str(self._key), "-out", str(self.certificate)]
        subprocess.run(command, check=True, capture_output=True)
        self._key.chmod(0o600)
        if os.geteuid() == 0:  # PostgreSQL and PgBouncer then run as nobody.
            for path in (directory, self._key):
                shutil.chown(path, "nobody")

    def configure_postgres(self, *, is_behind_pooler: bool) -> dict[str, str]:
        """Return the server's settings. Behind a pooler, TLS ends at the pooler."""
        rules = self._directory / "pg_hba.conf"
        rules.write_text(
            "host all postgres 127.0.0.1/32 trust\n"
            f"{'host' if is_behind_pooler else 'hostssl'} all {USER} 127.0.0.1/32 scram-sha-256\n"
        )
        return {
            "hba_file": str(rules),
            "ssl": "on",
            "ssl_cert_file": str(self.certificate),
            "ssl_key_file": str(self._key),
        }

    def configure_pgbouncer(self) -> list[str]:
        """Return the lines of the pooler's configuration."""
        return [
            "auth_type = scram-sha-256",
            f"auth_file = {self._users}",
            "client_tls_sslmode = require",
            f"client_tls_cert_file = {self.certificate}",
            f"client_tls_key_file = {self._key}",
            "server_tls_sslmode = disable",
        ]

    def configure_mysql(self) -> dict[str, str]:
        """Return the server's options."""
        return {"ssl-cert": str(self.certificate), "ssl-key": str(self._key)}

    def create_user(self, server: PrivatePostgres | PrivateMySQL) -> None:
        """Create the user with whom all contestants log in."""
        if isinstance(server, PrivateMySQL):
            account = f"{USER}@'127.0.0.1'"
            with server.connect() as admin:
                admin.query(f"CREATE USER {account} IDENTIFIED BY '{self._password}' REQUIRE SSL")
                admin.query(f"GRANT ALL ON *.* TO {account}")
            return
        with psycopg.connect(server.url()) as admin:
            admin.execute(f"CREATE USER {USER} SUPERUSER PASSWORD '{self._password}'")
            # Given the password itself, PgBouncer would derive this secret for each login.
            [[secret]] = admin.execute("SELECT passwd FROM pg_shadow WHERE usename = %s", [USER])
        self._users.write_text(f'"{USER}" "{secret}"\n')

    def add_to(self, url: str) -> str:
        """Return the URL of the same database for that user."""
        parts = urlsplit(url)
        return parts._replace(
            netloc=f"{USER}:{self._password}@{parts.hostname}:{parts.port}",
            query="sslmode=require" if parts.scheme == "postgres" else "",
        ).geturl()
