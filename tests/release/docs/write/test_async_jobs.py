from unittest.mock import AsyncMock

import pytest

from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("write/async-jobs.md")


@pytest.mark.django_db(transaction=True)
def test_group_runs_the_async_job(project, settings, products, monkeypatch):
    monkeypatch.setattr("openai.AsyncOpenAI", AsyncMock)
    jobs = project.run(GUIDE.block("def describe"))
    jobs.client.responses.create.return_value.output_text = "A fine tea."
    settings.LLM_MODEL = "small"
    settings.BACKWAVE = project.run(GUIDE.block("POOL_SIZE")).BACKWAVE
    job = jobs.describe.enqueue(products[0].pk)
    command = GUIDE.command("runpumps")
    assert_shows(command.shown, manage(command, "--drain"))
    assert job.refresh().output == "A fine tea."
