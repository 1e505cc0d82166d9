"""The steps of CI, and those before a release. ``.ci/run`` installs nox and runs them.

CI's steps use the environment in which ``.ci/run`` has installed nox and the project. Each other
step has an environment of its own. Any step can run alone.
"""

import os
import re
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

import nox

ROOT = Path(__file__).resolve().parent
sys.path[:0] = [str(ROOT / ".ci"), str(ROOT)]
import machine  # noqa: E402 - found through the line above
from steps import LOGS, folder_of  # noqa: E402

from tests.support.quick_folders import QUICK_FOLDERS  # noqa: E402

LOCK = ROOT / ".ci" / "lock.txt"
PROJECT = nox.project.load_toml(ROOT / "pyproject.toml")["project"]
PYTHON = (ROOT / ".python-version").read_text().strip()
NEXT = f"3.{int(PYTHON.removeprefix('3.')) + 1}"
#: Programs that some tests need, each with its packages in Debian.
PROGRAMS = {name: name for name in ("chromium", "faketime", "git", "pgbouncer", "prometheus")} | {
    "chromedriver": "chromium-driver",
    "redis-server": "redis-server",
    "ip": "iproute2",
    "ps": "procps",
}
MARIADB = {
    "mariadbd": "mariadb-server-core",
    "mariadb-dump": "mariadb-client",
    "mariadb_config": "libmariadb-dev",
    "pkg-config": "pkg-config",
    "gcc": "gcc",
}
#: The programs of the long tests' clusters. Galera has none, so apt is always asked for it.
CLUSTERS = {
    "postgresql": {
        "patroni": "patroni python3-etcd",
        "etcd": "etcd-server",
        "pg_createcluster": "postgresql",
    },
    "mariadb": {"haproxy": "haproxy", "galera": "galera-4"},
}
ON_EACH_DATABASE = [nox.param(name, id=name) for name in ("sqlite", "postgresql", "mariadb")]
#: The matrix's servers from conda-forge. The bundled PostgreSQL is 18, and 17 is used below.
SERVERS = {"postgresql": "postgresql=16", "mysql": "mysql-server=8.4"}
WITH_PROCESSES = ("tests/release/processes", "tests/release/torture")
#: What CI runs on each database. The step ``readme`` runs the ``QUICK_FOLDERS`` among these.
#: In other folders, a server gets only the tests whose ``database`` mark names it.
SUBMISSION_FOLDERS = {
    "sqlite": ("tests",),
    "postgresql": ("tests/conformance", "tests/pumps", "tests/store", *WITH_PROCESSES),
    "mariadb": ("tests/conformance/claim", "tests/conformance/report"),
}
STORE = ("tests/conformance", "tests/store")
MAINTENANCE_COSTS = "tests/store/plans/test_maintenance_costs.py"
#: What is tried before its release: the packages that leave the lock file, and the tests to run.
#: Without paths, those are the README's.
PRERELEASES = {
    "python": ((), ()),
    "django": (("Django", "asgiref"), ()),
    "celery": (("celery", "kombu", "billiard", "amqp", "vine"), ("tests/celery_broker",)),
    "pydantic": (("pydantic",), ("tests/jobs/typed_values",)),
}

nox.options.default_venv_backend = "uv"
nox.options.tags = ["first", "ci"]


def install(session: nox.Session, *requirements: str, extras: str = "dev") -> None:
    """Install the project, with the locked version of all that ``requirements`` do not name."""
    named = "|".join(re.split(r"[\[=>]", each)[0] for each in requirements) or "none"
    lock = Path(session.virtualenv.location) / "lock.txt"
    lock.write_text(re.sub(rf"(?im)^({named})(-binary|-core)?==.*", "", LOCK.read_text()))
    session.install("-c", str(lock), "-e", f".[{extras}]", "pip", *requirements)


def install_with_programs(session: nox.Session, *requirements: str, database: str) -> None:
    """Install the project, and the programs that its tests need on ``database``."""
    has_mysql = database in {"mariadb", "mysql"}
    machine.install_from_debian(PROGRAMS | (MARIADB if has_mysql else {}))
    install(session, *requirements, extras="dev,mysql" if has_mysql else "dev")


def use_conda(session: nox.Session, *packages: str) -> Path:
    """Return the folder with the programs of these packages, or skip the step."""
    return machine.from_conda(*packages) or session.skip("micromamba is not installed")


def use_server(session: nox.Session, package: str) -> None:
    """Make the tests start their private server from this package of conda-forge."""
    programs = str(use_conda(session, package))
    if package.startswith("postgresql"):
        session.env["POSTGRES_BIN"] = programs
    else:
        session.env["PATH"] = os.pathsep.join([session.bin, programs, machine.PATH])


def report_options(session: nox.Session, part: str = "tests") -> list[str]:
    """Return the options with which pytest keeps its report and its failures beside the log."""
    stem = folder_of(session.name) / f"{part}-$TESTED_DATABASE"  # pytest expands the variable.
    return [f"--junitxml={stem}.xml", "-o", f"cache_dir={stem}-cache", *session.posargs]


def run_tests(session: nox.Session, *arguments: str, part: str = "tests") -> None:
    """Run ``python -m tests``, unless this is a rerun and this part of the step has passed."""
    passed = folder_of(session.name) / f"{part}.passed"
    if not ("--last-failed" in session.posargs and passed.exists()):
        session.run("python", "-m", "tests", *arguments, *report_options(session, part))
        passed.touch()


def run_on_bundled_databases(session: nox.Session, *arguments: str) -> None:
    """Run tests on SQLite and PostgreSQL as two parts, so that a rerun skips one that passed."""
    try:
        run_tests(session, "--database=sqlite", *arguments, part="first")
    finally:
        run_tests(session, "--database=postgresql", *arguments, part="second")


def follow_readme(session: nox.Session, heading: str, *arguments: str) -> str:
    """Run the README's line under ``heading``, as a script with nohup would. Return its output."""
    readme = (ROOT / "README.md").read_text()
    found = re.search(rf"\n## {heading}\n(?:(?!## ).*\n)*?```sh\n(.*)\n```", readme)
    if found is None:
        session.error(f"README.md must have a block of one line under '## {heading}'")
    script = f"trap '' HUP; {{ {found[1]} {shlex.join(arguments)}; }} & wait $!"
    output = str(session.run("bash", "-c", script, silent=True, external=True))
    sys.stdout.write(output)
    return output


@nox.session(python=False, tags=["first"])
def lint(session: nox.Session) -> None:
    """Check the format, the linter's rules and the layers, and look for dead code."""
    session.run("ruff", "format", "--check", ".")
    session.run("ruff", "check", ".")
    session.run("lint-imports")
    session.run("python", "-m", "tests.tools.dead_code")


@nox.session(python=False, tags=["first"])
def types(session: nox.Session) -> None:
    """Check the types of the source, and of the public API as a user's code sees it."""
    session.run("mypy")
    session.run("mypy", "tests/typing/public_api.py")
    session.run("python", "-m", "tests.tools.check_example_types")


@nox.session(python=False, tags=["first"])
def package(session: nox.Session) -> None:
    """Build the package, and check that no migration is missing."""
    session.run("python", "testproject/manage.py", "makemigrations", "--check", "--dry-run")
    session.run("python", ".ci/release.py")


@nox.session(python=False, tags=["ci"])
def readme(session: nox.Session) -> None:
    """Run the README's two lines in a clean copy: the demo and the quick tests."""
    machine.install_from_debian({"ensurepip": "python3-venv"})  # Debian's Python lacks it.
    lines = (ROOT / ".gitignore").read_text().split()
    ignored = [line.strip("/").rpartition("/")[2] for line in lines]
    with tempfile.TemporaryDirectory() as copy, session.chdir(copy):
        ignore = shutil.ignore_patterns(".git", *ignored)
        shutil.copytree(ROOT, copy, ignore=ignore, dirs_exist_ok=True)
        LOGS.mkdir(parents=True, exist_ok=True)
        Path("build").symlink_to(LOGS.parent)
        demo = (".venv/bin/python", "testproject/manage.py", "demo", "--orders=150", "--postgres")
        for title, output in (
            ("SQLite", follow_readme(session, "Try it", "--orders=150")),
            ("PostgreSQL", str(session.run(*demo, silent=True, external=True))),
        ):
            if "succeeded" not in output or title not in output:
                session.error(f"the demo has run no job on {title}")
        follow_readme(session, "Run the tests", *report_options(session))
        freeze = (".venv/bin/pip", "freeze", "--exclude-editable")
        frozen = str(session.run(*freeze, silent=True, stderr=None, external=True))
    locked = {line.partition(" ")[0] for line in LOCK.read_text().splitlines()}
    if unlocked := set(frozen.lower().replace("_", "-").split()) - locked:
        session.error(f"{sorted(unlocked)} are not in .ci/lock.txt; run .ci/lock")


@nox.session(python=False, tags=["ci"])
@nox.parametrize("database", ON_EACH_DATABASE)
def ci(session: nox.Session, database: str) -> None:
    """Run the tests of a submission on one database, except those that ``readme`` has run."""
    if database == "mariadb":
        machine.install_from_debian(MARIADB)
        driver = PROJECT["optional-dependencies"]["mysql"]
        session.run("uv", "pip", "install", "-q", "-c", str(LOCK), *driver)
    else:
        machine.install_from_debian(PROGRAMS)
    options, folders = (f"--database={database}", "--submission"), SUBMISSION_FOLDERS[database]
    in_readme = () if database == "mariadb" else QUICK_FOLDERS[database]
    run_tests(session, *options, *folders, *(f"--ignore={each}" for each in in_readme))
    if database != "sqlite":
        elsewhere = ("tests", *(f"--ignore={each}" for each in folders))
        run_tests(session, *options, "-m", "database", *elsewhere, part="marked")


@nox.session(python=PYTHON, tags=["release"])
@nox.parametrize("database", ON_EACH_DATABASE)
def release(session: nox.Session, database: str) -> None:
    """Run all tests but the long ones on one database."""
    install_with_programs(session, database=database)
    run_tests(session, f"--database={database}", "tests")


@nox.session(python=PYTHON, tags=["release"])
def coverage(session: nox.Session) -> None:
    """Check that the core's own tests take each of its branches."""
    install(session)
    session.posargs.clear()  # A rerun of only the failed tests would miss most branches.
    run_tests(
        session,
        *("--database=sqlite", "--submission", "-k", "core or conf.py or memory"),
        *("--cov=backwave_django/core", "--cov-branch", "--cov-fail-under=100"),
        *("--cov-report=term-missing:skip-covered", "tests/core", "tests/conf/test_conf.py"),
        "tests/conformance",
    )


@nox.session(python=PYTHON, tags=["release"])
def oldest(session: nox.Session) -> None:
    """Test the store on PostgreSQL 15, the oldest version that Django supports."""
    use_server(session, "postgresql=15")
    install(session, extras="test")
    run_tests(session, "--database=postgresql", *STORE)


@nox.session(python=PYTHON, tags=["long"])
@nox.parametrize("database", ON_EACH_DATABASE)
def long(session: nox.Session, database: str) -> None:
    """Run the long tests on one database."""
    machine.install_from_debian({"rabbitmq-server": "rabbitmq-server"} | CLUSTERS.get(database, {}))
    machine.install_from_debian(PROGRAMS | MARIADB)
    install(session, extras="dev,mysql,science")
    run_tests(session, f"--database={database}", "--long", "-m", "long", "tests")


@nox.session(python=PYTHON, tags=["matrix"])
@nox.parametrize("database", [nox.param(name, id=name) for name in (*SERVERS, "mariadb")])
def quick(session: nox.Session, database: str) -> None:
    """Run a submission's tests, from all folders, on another version or setup of a server."""
    if database in SERVERS:
        use_server(session, SERVERS[database])
    if database == "mariadb":
        session.env["TEST_SNAPSHOT_ISOLATION"] = "1"  # This is the default in MariaDB 11.8.
    install_with_programs(session, database=database)
    run_tests(session, f"--database={database}", "--submission", "tests")


@nox.session(tags=["matrix"])
@nox.parametrize(
    "python,of", [nox.param(NEXT if of == "python" else PYTHON, of, id=of) for of in PRERELEASES]
)
def prereleases(session: nox.Session, of: str) -> None:
    """Run quick tests with the next Python, or the newest prerelease of a library."""
    packages, paths = PRERELEASES[of]
    # A bound that is itself a prerelease admits prereleases. As an override, it also lifts the
    # upper bounds that we and our other dependencies declare.
    requirements = [f"{name}>=0a0" for name in packages]
    overrides = Path(session.virtualenv.location) / "overrides.txt"
    overrides.write_text("\n".join(requirements))
    session.env["UV_OVERRIDE"] = str(overrides)
    install(session, *requirements, extras="test")
    session.run("python", "--version")
    session.run("python", "-m", "pip", "freeze")
    run_tests(session, "--database=sqlite", "--submission", *paths)


@nox.session(python=PYTHON, tags=["matrix"])
@nox.parametrize("version", ["2.20.0", "2.*"])
def sentry(session: nox.Session, version: str) -> None:
    """Test the Sentry integration with version 2 of the SDK. The lock file has version 3."""
    install(session)
    session.install(f"sentry-sdk=={version}")  # Our extras ask for the newest version.
    run_tests(session, "--database=postgresql", "--long", "tests/sentry")


@nox.session(python=PYTHON, tags=["matrix"])
def mysql(session: nox.Session) -> None:
    """Run the release tests, and the costs of maintenance, on MySQL 8.4."""
    use_server(session, "mysql-server=8.4")
    install_with_programs(session, database="mysql")
    run_tests(session, "--database=mysql", "tests")
    run_tests(session, "--database=mysql", "--long", MAINTENANCE_COSTS, part="maintenance")


@nox.session(python=PYTHON, tags=["matrix"])
def current_mariadb(session: nox.Session) -> None:
    """Run all tests but the long ones on MariaDB 11.8."""
    if os.geteuid() != 0:
        session.skip("this needs root")
    install_with_programs(session, database="mariadb")
    with machine.mariadb_of_debian_13() as session.env["DATABASE_URL"]:
        run_tests(session, "--database=mariadb", "tests")


@nox.session(python=f"{PYTHON}t", tags=["matrix"])
def free_threaded(session: nox.Session) -> None:
    """Test pumps, and run a torture, on Python without the GIL."""
    # psycopg-binary and the private PostgreSQL have no wheels for this build.
    programs = use_conda(session, "postgresql=17")
    extras = PROJECT["optional-dependencies"]
    tools = [each for each in extras["test"] if not each.startswith("backwave-django")]
    others = ("psycopg[pool]", "django-environ", "django-tenants", "numpy")
    install(session, *tools, *others, extras="celery,secrets")
    session.env.update(
        PYTHON_GIL="0",
        # The filters that make warnings errors must reach the threads of pumps.
        PYTHON_CONTEXT_AWARE_WARNINGS="0",
        POSTGRES_BIN=str(programs),
        LD_LIBRARY_PATH=str(programs.parent / "lib"),
    )
    run_on_bundled_databases(session, "tests/pumps", "tests/release/torture/test_torture.py")


@nox.session(python=PYTHON, tags=["matrix"])
def applications(session: nox.Session) -> None:
    """Set published applications up with Backwave, and use them."""
    install(session)
    session.run("python", "-m", "tests.release.applications", f"--python={session.bin}/python")


@nox.session(python=PYTHON, tags=["matrix"])
def macos_types(session: nox.Session) -> None:
    """Check that the source uses nothing that macOS lacks."""
    install(session)
    session.run("mypy", "--platform=darwin", "backwave_django")


@nox.session(python=False, tags=["matrix"])
def windows(session: nox.Session) -> None:
    """Run the demo, the tutorial and the quick tests with the Python in WINDOWS_PYTHON."""
    python = os.environ.get("WINDOWS_PYTHON") or session.skip("WINDOWS_PYTHON is not set")
    # Under Wine, Python needs pipes as its standard streams.
    script = 'set -o pipefail; : | "$@" 2>&1 | cat'
    session.run("bash", "-c", script, "bash", python, ".ci/windows.py", *session.posargs)
