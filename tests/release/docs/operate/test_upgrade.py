import backwave_django as backwave
from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("operate/upgrade.md")


def test_commands_of_an_upgrade(project, settings, transactional_db):
    settings.BACKWAVE = {}
    charge = backwave.job("orders.charge")(lambda: None)
    for _ in range(3):
        charge.enqueue()
    for command in (GUIDE.command("py check"), GUIDE.command("before you migrate")):
        assert_shows(command.shown, manage(command))
    assert "No migrations to apply" in manage(GUIDE.command("py migrate"))


def test_manifest_notices_a_change_to_the_code(project, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    manage(GUIDE.command("py backwave_manifest"))
    compare = GUIDE.command("--manifest")
    manage(compare)
    backwave.job("orders.charge")(lambda: None)
    assert "orders.charge" in manage(compare, exits=1)
