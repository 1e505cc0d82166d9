"""The first example. tests/celery/test_guides.py runs the calls in the tables."""

from tests.docs.pages import Guide, manage

GUIDE = Guide("integrate/come-from-other-queues.md")


def test_pumps_run_the_moved_function(project, transactional_db):
    handle = project.run(GUIDE.block("def send")).send.enqueue(1)
    manage(GUIDE.command("runpumps"), "--drain")
    assert handle.refresh().output == "sent order 1"
