import re
from contextlib import closing
from typing import Any

import pytest
from django.db import connection
from django.db.utils import ConnectionHandler

import backwave_django as backwave
from tests.release.docs.pages import Guide
from tests.support.waiting import until

GUIDE = Guide("operate/deploy.md")


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("recipe", [GUIDE.block("CONN_MAX_AGE"), GUIDE.block("max_size")])
def test_requests_share_sessions(project, db, recipe):
    databases = {"default": {**connection.settings_dict, "OPTIONS": {}}}
    project.run(recipe, DATABASES=databases)
    web = ConnectionHandler({"default": {}, "web": databases["default"]})["web"]
    sessions = set()
    with closing(web):
        for _request in range(25):
            web.ensure_connection()
            sessions.add(web.connection.info.backend_pid)
            web.close_if_unusable_or_obsolete()
    web.close_pool()
    assert len(sessions) <= 20


def test_first_request_starts_the_pumps(project, transactional_db, monkeypatch, rf, caplog):
    stops: list[Any] = []
    monkeypatch.setattr("backwave_django.web._stop_at_exit", stops.append)
    monkeypatch.setattr("django.setup", lambda **_: None)  # It would configure logging again.
    handle = backwave.job("orders.charge")(lambda: None).enqueue()
    application = project.run(GUIDE.block("with_pumps")).application
    assert not stops
    try:
        application(rf.get("/admin/").environ, lambda *_: None).close()
        until(lambda: handle.refresh().state == "succeeded")
    finally:
        for stop in stops:
            stop()
    assert re.sub(r"\d+\n", "", GUIDE.block("running pumps", "text")) in caplog.text
