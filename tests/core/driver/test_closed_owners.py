from backwave_django.core.driver import commands as c
from tests.core.driver.test_suspects import Pump
from tests.support.core import drivers as d


def test_job_of_a_closed_owner_is_given_back_without_a_start():
    pump = Pump(d.job(1, owner="acme", is_owner_closed=True), d.job(2, owner="globex"))
    pump.send(d.TICK, 1)
    outcomes = [
        outcome
        for command in pump.commands
        if isinstance(command, c.Report)
        for outcome in command.outcomes
    ]
    assert pump.started == [2]
    assert [(each.job_id.int, each.kind, each.is_owner_closed) for each in outcomes] == [
        (1, "released", True)
    ]
