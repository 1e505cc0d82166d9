"""The guide to PgBouncer, MySQL and SQLite."""

from urllib.parse import urlsplit

import pytest
from django.db import connection

from backwave_django import conf
from tests.release.docs.pages import Guide, assert_shows
from tests.support.store.poolers import pooler, start_pooler  # noqa: F401 - a fixture

GUIDE = Guide("operate/databases.md")


@pytest.mark.database("mysql")
def test_mysql_needs_no_options(site, transactional_db):
    ours = {key: connection.settings_dict[key] for key in ("HOST", "PORT", "NAME", "USER")}
    settings = GUIDE.block("backends.mysql") + f'DATABASES["default"] |= {ours!r}\n'
    # Unlike a server with the default settings, that of the tests trades durability for speed.
    settings += 'SILENCED_SYSTEM_CHECKS = ["backwave.W090"]\n'
    given = {"settings": settings, "DATABASE_PASSWORD": connection.settings_dict["PASSWORD"]}
    check = GUIDE.command("check")
    assert_shows(check.shown, site(check.line, **given).replace("1 silenced", "0 silenced"))
    migrate = GUIDE.command("creates the tables").line.partition("#")[0]
    assert "No migrations to apply" in site(migrate, **given)


@pytest.mark.long
@pytest.mark.database("postgresql")
def test_pumps_run_through_pgbouncer_and_listen_past_it(site, pooler, database_url):  # noqa: F811
    recipe = GUIDE.block("DIRECT_DATABASE")
    recipe = recipe.replace("pooler.internal", "127.0.0.1")
    recipe = recipe.replace("6432", str(urlsplit(pooler.url).port))
    start = (
        f"import environ\nDATABASES = {{'default': environ.Env.db_url_config({database_url!r})}}"
    )
    # The server of the tests trades durability for speed.
    settings = f"{start}\n{recipe}\nSILENCED_SYSTEM_CHECKS = ['backwave.W091']"
    assert "no issues" in site("check", settings=settings)
    assert "WARNING" not in site("runpumps --drain", settings=settings)
    connect = (
        "from django.db import connections as c; print(c['direct'].cursor().connection.info.port)"
    )
    (port,) = site("shell -v0 -c", connect, settings=settings).split()
    assert int(port) == urlsplit(database_url).port


@pytest.mark.parametrize("groups", [None, {"default": {}, "mail": {"QUEUES": ["mail"]}}])
def test_recipe_makes_the_connections_of_all_groups_persistent(project, groups):
    values = {"GROUPS": groups} if groups else {}
    project.run(GUIDE.block("persistent"), BACKWAVE=values)
    config, _ = conf.read(values)
    found = {name: group.connections for name, group in config.groups.items()}
    assert found == dict.fromkeys(groups or ["default"], "persistent")
