"""The folders that ``python -m tests`` runs if it is given none, as in the README."""

_ON_A_SERVER = ("tests/conformance/report", "tests/pumps/pump/test_pump.py")

QUICK_FOLDERS = {
    "sqlite": ("tests/conformance", "tests/core", "tests/jobs", "tests/pumps", "tests/store"),
    "postgresql": _ON_A_SERVER,
    "mariadb": _ON_A_SERVER,
    "mysql": _ON_A_SERVER,
}
