"""The database's store against the reference, under any sequence of operations.

A failing sequence is printed as a program. With ``TEST_SCALE``, it is also made as short as it can
be, which takes minutes.
"""

from collections.abc import Callable

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.opening import DjangoExecutor, open_pump_store
from backwave_django.store.sql.executor import Executor
from tests.conformance.differential.machine import DifferentialMachine, JobMachine
from tests.conformance.differential.owner_machine import OwnerMachine
from tests.conformance.differential.schedule_machine import ScheduleMachine
from tests.conformance.differential.wait_machine import WaitMachine
from tests.conformance.differential.workflow_machine import WorkflowMachine
from tests.support.builders import MINUTE
from tests.support.scale import IS_SCALED, SCALE

pytestmark = pytest.mark.slow

EXAMPLES = 15 * SCALE
STEPS = 30
SHRINK = (Phase.shrink,) if IS_SCALED else ()


def own_connection() -> Executor:
    """The executor of a pump."""
    return open_pump_store(
        "default", StoreSettings(), application_name="differential", lease_duration=MINUTE
    ).executor


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "make_executor",
    [
        pytest.param(lambda: DjangoExecutor("default"), marks=pytest.mark.long),
        own_connection,
    ],
    ids=["django", "pump"],
)
@pytest.mark.parametrize(
    "machine", [JobMachine, ScheduleMachine, WorkflowMachine, WaitMachine, OwnerMachine]
)
def test_store_cannot_be_told_from_the_reference(
    machine: type[DifferentialMachine], make_executor: Callable[[], Executor]
) -> None:
    run_state_machine_as_test(
        type(machine.__name__, (machine,), {"make_executor": staticmethod(make_executor)}),
        settings=settings(
            max_examples=EXAMPLES,
            stateful_step_count=STEPS,
            phases=(Phase.reuse, Phase.generate, *SHRINK),
            deadline=None,
            suppress_health_check=list(HealthCheck),
            print_blob=True,
        ),
    )
