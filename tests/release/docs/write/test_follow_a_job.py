import pytest

from tests.release.docs.pages import Guide

GUIDE = Guide("write/follow-a-job.md")

pytestmark = pytest.mark.usefixtures("harness", "products")


def test_answers_in_the_shell(project):
    project.run(GUIDE.block("def import_prices"))
    names = project.type_in(GUIDE.block("handle.wait", "pycon"))
    project.type_in(GUIDE.block("handle.explain", "pycon"), **names)
