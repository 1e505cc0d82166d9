import threading
from typing import Any

import pytest
import svcs

import backwave_django as backwave
from backwave_django.core.errors import ConfigurationError
from backwave_django.jobs.runtime import services
from backwave_django.testing import Harness

calls: list[int] = []
RUNS: list[tuple[str, int]] = []


class Gateway:
    """A service."""


def register(registry: svcs.Registry) -> None:
    calls.append(1)
    registry.register_factory(Gateway, Gateway)


def refuse(registry: svcs.Registry) -> None:
    raise RuntimeError("no gateway today")


class _Counting:
    """Counts how often an instance has run."""

    def __init__(self, name: str = "as declared") -> None:
        self.name, self.runs = name, 0

    def count(self) -> None:
        self.runs += 1
        RUNS.append((self.name, self.runs))


@backwave.job("services.shared")
class Shared(_Counting):
    """One instance for the whole process."""

    def run(self) -> None:
        self.count()


@backwave.job("services.made")
class Made(_Counting):
    """An instance for each attempt, made by a factory."""

    async def run(self) -> None:
        self.count()


@backwave.job("services.plain")
class Plain(_Counting):
    """An instance for each attempt, and nothing registered but the class itself."""

    def run(self) -> None:
        self.count()


def register_jobs(registry: svcs.Registry) -> None:
    registry.register_value(Shared, Shared("value"))
    registry.register_factory(Made, lambda: Made("factory"))
    registry.register_factory(Plain, Plain)


@backwave.job("services.early")
def early(gateway: Gateway = backwave.service()) -> None:
    """Want a service."""


def run_a_job(registry: svcs.Registry) -> None:
    early()


@pytest.fixture
def services_are(settings):
    calls.clear()

    def choose(path):
        settings.BACKWAVE = {**settings.BACKWAVE, "SERVICES": path}

    return choose


def test_registry_is_built_once_for_all_threads(services_are):
    services_are(f"{__name__}.register")
    found: list[svcs.Registry] = []
    threads = [
        threading.Thread(target=lambda: found.append(services.registry()), daemon=True)
        for _ in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert len(found) == 4
    assert len({id(each) for each in found}) == 1
    assert calls == [1]


def test_containers_are_apart(services_are):
    services_are(f"{__name__}.register")
    first, second = services.new_container(), services.new_container()
    assert first.get(Gateway) is first.get(Gateway)
    assert first.get(Gateway) is not second.get(Gateway)


def test_without_the_setting_there_are_no_services(services_are):
    services_are(None)
    assert list(services.registry()) == []


@pytest.mark.parametrize("path", ["nosuchmodule.register", f"{__name__}.nosuch", "register"])
def test_a_path_that_leads_nowhere_is_explained(services_are, path):
    services_are(path)
    with pytest.raises(ConfigurationError, match=r'BACKWAVE\["SERVICES"\].*svcs registry'):
        services.registry()


def test_exception_of_the_services_function_propagates(services_are):
    services_are(f"{__name__}.refuse")
    for _ in range(2):
        with pytest.raises(RuntimeError, match="no gateway today"):
            services.registry()


@pytest.mark.django_db
def test_registration_decides_how_long_an_instance_of_a_job_class_lives(services_are):
    services_are(f"{__name__}.register_jobs")
    RUNS.clear()
    with Harness() as harness:
        job_types: tuple[Any, ...] = (Shared, Made, Plain)
        for job_type in job_types * 2:
            job_type.enqueue()
        harness.run_until_idle()
        Shared()
    assert sorted(RUNS) == [
        *[("as declared", 1)] * 2,
        *[("factory", 1)] * 2,
        *[("value", number) for number in (1, 2, 3)],
    ]


def test_running_a_job_while_services_are_registered_is_refused(services_are):
    services_are(f"{__name__}.run_a_job")
    for _ in range(2):
        with pytest.raises(ConfigurationError, match="uses services, or runs a job"):
            services.registry()
