"""The steps of CI, of the long tier and of the matrix. ``.ci/run`` installs nox and runs them.

Each step installs what it needs, so it can run alone. CI's steps share one environment, except
``readme``, which must start with none. All other steps have their own.
"""

import fcntl
import os
import re
import shlex
import shutil
import sys
import tempfile
import zlib
from pathlib import Path

import nox

ROOT = Path(__file__).resolve().parent
sys.path.insert(0, str(ROOT / ".ci"))
import machine  # noqa: E402 - found through the line above
from steps import LOGS, folder_of  # noqa: E402

LOCK = ROOT / ".ci" / "lock.txt"
QUICK_GC = ROOT / "tests" / "support" / "quick_gc.py"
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
#: The programs of the long tier's clusters. Galera has none, so apt is always asked for it.
CLUSTERS = {
    "postgresql": {
        "patroni": "patroni python3-etcd",
        "etcd": "etcd-server",
        "pg_createcluster": "postgresql",
    },
    "mariadb": {"haproxy": "haproxy", "galera": "galera-4"},
}
ON_EACH_DATABASE = [nox.param(name, id=name) for name in ("sqlite", "postgresql", "mariadb")]
#: The matrix's servers from conda-forge. CI has PostgreSQL 15 and 18, and 17 is used below.
SERVERS = {"postgresql": "postgresql=16", "mysql": "mysql-server=8.4"}
CORES = os.cpu_count() or 2
#: With huge pages, a process that imports Django has a fifteenth of the page faults. The step
#: ``readme``, the long tier and the matrix keep the usual allocator, as do the tests that
#: ``tests/support/plugins/allocators.py`` exempts.
QUICK_ALLOCATOR = {
    "PYTHONMALLOC": "mimalloc",
    "MIMALLOC_ALLOW_LARGE_OS_PAGES": "1",
    "MIMALLOC_PURGE_DELAY": "-1",  # Giving memory back would split the huge pages.
}
STORE = ("tests/system/conformance", "tests/store")
#: These tests never wait for a real clock, so they may run at the lowest priority.
UNTIMED = (
    "tests/core",
    "tests/system/released/test_released.py",
    "tests/system/released/test_squash.py",
    "tests/system/repository/test_reference.py",
    "tests/system/repository/test_release.py",
    "tests/system/repository/test_tidy.py",
    "tests/system/simulation",
    "tests/system/test_every_state.py",
)
#: A step that is tagged "idle" uses one process, which may get no CPU time for minutes.
IN_IDLE_TIME = ("-n0", "--timeout=0")
CELERY_POOLS = "tests/system/processes/features/test_celery_pools.py"
MAINTENANCE_COSTS = "tests/store/plans/test_maintenance_costs.py"
#: What is tried before its release: the packages that leave the lock file, and the tests to run.
#: Without paths, that is the everyday tier.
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


def use_shared_environment(session: nox.Session) -> None:
    """Switch to the environment that CI's steps share, so that each library is compiled once.

    The first step installs it. If one of its sources changes, the steps get a new one.
    """
    sources = (ROOT / ".python-version", ROOT / "pyproject.toml", LOCK, QUICK_GC)
    checksum = zlib.crc32(b"".join(path.read_bytes() for path in sources))
    folder, python = ROOT / ".nox" / f"shared-{checksum:08x}", f"{session.bin}/python"
    # nox has no option for this. It finds programs by the location, and uv reads the variables.
    session.virtualenv.location = str(folder)
    session.env.update(QUICK_ALLOCATOR, VIRTUAL_ENV=str(folder), UV_PYTHON=str(folder))
    last_file = folder / "lib" / f"python{PYTHON}" / "site-packages" / "sitecustomize.py"
    with (ROOT / ".nox" / "shared.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Steps may start at the same time.
        if not last_file.exists():
            session.run_install("uv", "venv", "--clear", "--python", python, str(folder))
            install(session)
            QUICK_GC.copy(last_file)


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
        workers = f"-n{min(CORES, 6)}"
        session.run("python", "-m", "tests", workers, *arguments, *report_options(session, part))
        passed.touch()


def run_process_tests(session: nox.Session, *arguments: str) -> None:
    """Run tests that often wait: two per core, but the sensitive ones with a core each."""
    listing = folder_of(session.name) / "files.txt"
    listing.parent.mkdir(parents=True, exist_ok=True)
    listing.unlink(missing_ok=True)
    # A rerun collects only the failures of its first part, so it would list too few files.
    save = [] if "--last-failed" in session.posargs else [f"--save-files={listing}"]
    try:
        run_tests(session, *arguments, *save, "-m", "cost(sensitive=True)", part="sensitive")
    finally:
        only = [f"--only-files={listing}"] if listing.exists() else []
        workers = f"-n{min(2 * CORES, 6)}"
        run_tests(session, *arguments, *only, "-m", "not cost(sensitive=True)", workers)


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


@nox.session(python=PYTHON, tags=["first"])
def lint(session: nox.Session) -> None:
    """Check the format, the linter's rules and the layers, and look for dead code."""
    use_shared_environment(session)
    session.run("ruff", "format", "--check", ".")
    session.run("ruff", "check", ".")
    session.run("lint-imports")
    session.run("python", "-m", "tests.tools.dead_code")


@nox.session(python=PYTHON, tags=["first"])
def types(session: nox.Session) -> None:
    """Check the types of the source, and of the public API as a user's code sees it."""
    use_shared_environment(session)
    session.run("mypy")
    session.run("mypy", "tests/system/typing/public_api.py")
    session.run("python", "-m", "tests.tools.check_example_types")


@nox.session(python=PYTHON, tags=["first"])
def package(session: nox.Session) -> None:
    """Build the package, and check that no migration is missing."""
    use_shared_environment(session)
    session.run("python", "testproject/manage.py", "makemigrations", "--check", "--dry-run")
    session.run("python", ".ci/release.py")


@nox.session(python=PYTHON, tags=["ci", "background"])
def readme(session: nox.Session) -> None:
    """Run the README's two lines in a clean copy: the demo and the everyday tier."""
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


@nox.session(python=PYTHON, tags=["ci"])
@nox.parametrize("database", ON_EACH_DATABASE)
def ci(session: nox.Session, database: str) -> None:
    """Run the ci tier on one database. The step ``untimed`` runs the rest of it."""
    use_shared_environment(session)
    machine.install_from_debian(PROGRAMS)
    if database == "mariadb":
        machine.install_from_debian(MARIADB)
        session.install("-c", str(LOCK), *PROJECT["optional-dependencies"]["mysql"])
    # Tests without a database run beside those on SQLite, so only that run leaves any out.
    ignored = [f"--ignore={path}" for path in UNTIMED if database == "sqlite"]
    run_process_tests(session, "--tier=ci", f"--database={database}", *ignored)


@nox.session(python=PYTHON, tags=["ci", "idle"])
def untimed(session: nox.Session) -> None:
    """Run those of the ci tier's tests on SQLite that may take any time, such as simulations."""
    use_shared_environment(session)
    run_tests(session, *IN_IDLE_TIME, "--database=sqlite", "--tier=ci", *UNTIMED)


@nox.session(python=PYTHON, tags=["long"])
@nox.parametrize("database", ON_EACH_DATABASE)
def long(session: nox.Session, database: str) -> None:
    """Run the long tier on one database."""
    machine.install_from_debian({"rabbitmq-server": "rabbitmq-server"} | CLUSTERS.get(database, {}))
    machine.install_from_debian(PROGRAMS | MARIADB)
    install(session, extras="dev,mysql,science")
    run_process_tests(session, "--tier=long", f"--database={database}")


@nox.session(python=PYTHON, tags=["ci", "idle"])
def coverage(session: nox.Session) -> None:
    """Check that the core's own tests take each of its branches."""
    use_shared_environment(session)
    session.posargs.clear()  # A rerun of only the failed tests would miss most branches.
    run_tests(
        session,
        *IN_IDLE_TIME,
        *("--database=sqlite", "--tier=everyday", "-k", "core or conf.py or memory"),
        *("--cov=backwave_django/core", "--cov-branch", "--cov-fail-under=100"),
        *("--cov-report=term-missing:skip-covered", "tests/core", "tests/conf/test_conf.py"),
        "tests/system/conformance",
    )


@nox.session(python=PYTHON, tags=["ci"])
def oldest(session: nox.Session) -> None:
    """Test the store on PostgreSQL 15, the oldest version that Django supports."""
    use_shared_environment(session)
    use_server(session, "postgresql=15")
    store = (*STORE, "--ignore=tests/store/plans", "--quick")  # The matrix reads the plans.
    run_tests(session, "--database=postgresql", *store)


@nox.session(python=PYTHON, tags=["matrix"])
@nox.parametrize("database", [*ON_EACH_DATABASE, nox.param("mysql", id="mysql")])
def quick(session: nox.Session, database: str) -> None:
    """Run all quick tests on one database."""
    if database in SERVERS:
        use_server(session, SERVERS[database])
    if database == "mariadb":
        session.env["TEST_SNAPSHOT_ISOLATION"] = "1"  # This is the default in MariaDB 11.8.
    install_with_programs(session, database=database)
    run_tests(session, f"--database={database}", "--quick", "tests")


@nox.session(python=PYTHON, tags=["matrix"])
@nox.parametrize("database", [nox.param(name, id=name) for name in ("sqlite", "mariadb")])
def slow(session: nox.Session, database: str) -> None:
    """Run all slow tests, most of which CI runs only on PostgreSQL."""
    install_with_programs(session, database=database)
    run_process_tests(session, f"--database={database}", "--slow", "tests")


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
    run_tests(session, "--database=sqlite", "--quick", *paths)


@nox.session(python=PYTHON, tags=["matrix"])
@nox.parametrize("version", ["2.20.0", "2.*"])
def sentry(session: nox.Session, version: str) -> None:
    """Test the Sentry integration with version 2 of the SDK. The lock file has version 3."""
    install(session)
    session.install(f"sentry-sdk=={version}")  # Our extras ask for the newest version.
    run_tests(session, "--database=postgresql", "--tier=all", "tests/sentry")


@nox.session(python=PYTHON, tags=["matrix"])
def oldest_postgresql(session: nox.Session) -> None:
    """Run the tests of the store that CI leaves out on PostgreSQL 15, such as those of plans."""
    use_server(session, "postgresql=15")
    install(session, extras="test")
    run_tests(session, "--database=postgresql", "--slow", *STORE, part="slow")
    run_tests(session, "--database=postgresql", "--quick", "tests/store/plans", part="plans")


@nox.session(python=PYTHON, tags=["matrix"])
def mysql(session: nox.Session) -> None:
    """Run CI's slow tests of MariaDB, the costs of maintenance and Celery's pools on MySQL 8.4."""
    use_server(session, "mysql-server=8.4")
    install_with_programs(session, database="mysql")
    run_tests(session, "--database=mysql", "--slow", "--tier=ci", part="slow")
    run_tests(session, "--database=mysql", "--tier=long", MAINTENANCE_COSTS, part="maintenance")
    run_tests(session, "--database=mysql", CELERY_POOLS, part="celery")


@nox.session(python=PYTHON, tags=["matrix"])
def current_mariadb(session: nox.Session) -> None:
    """Run the ci tier on MariaDB 11.8."""
    if os.geteuid() != 0:
        session.skip("this needs root")
    install_with_programs(session, database="mariadb")
    with machine.mariadb_of_debian_13() as session.env["DATABASE_URL"]:
        run_tests(session, "--tier=ci", "--database=mariadb")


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
    run_on_bundled_databases(session, "tests/pumps", "tests/system/torture/test_torture.py")


@nox.session(python=PYTHON, tags=["matrix"])
def applications(session: nox.Session) -> None:
    """Set published applications up with Backwave, and use them."""
    install(session)
    session.run("python", "-m", "tests.system.applications", f"--python={session.bin}/python")


@nox.session(python=PYTHON, tags=["matrix"])
def macos_types(session: nox.Session) -> None:
    """Check that the source uses nothing that macOS lacks."""
    install(session)
    session.run("mypy", "--platform=darwin", "backwave_django")


@nox.session(python=False, tags=["matrix"])
def windows(session: nox.Session) -> None:
    """Run the demo, the tutorial and the everyday tier with the Python in WINDOWS_PYTHON."""
    python = os.environ.get("WINDOWS_PYTHON") or session.skip("WINDOWS_PYTHON is not set")
    # Under Wine, Python needs pipes as its standard streams.
    script = 'set -o pipefail; : | "$@" 2>&1 | cat'
    session.run("bash", "-c", script, "bash", python, ".ci/windows.py", *session.posargs)
