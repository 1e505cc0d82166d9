from django.core.mail import send_mail
from django.db import transaction

from backwave_django.testing import Harness
from tests.mail.conftest import FakeSmtpServer, running_smtp_server
from tests.release.docs.pages import Guide, Project

GUIDE = Guide("integrate/send-mail.md")


def use_the_guide(project, settings, *, port):
    """Apply the guide's settings, with the test's own server."""
    recipe = GUIDE.block("MAILERS = {\n")
    given = project.run(recipe.replace("mail.example.com", "127.0.0.1"))
    given.MAILERS["smtp"]["OPTIONS"]["port"] = port
    for name in filter(str.isupper, vars(given)):
        setattr(settings, name, getattr(given, name))


def test_mail_is_sent_by_a_job_unless_its_transaction_rolls_back(
    monkeypatch, tmp_path, settings, db
):
    # The fixture `project` would hide the job type that sends mail.
    project = Project(monkeypatch, tmp_path)
    with running_smtp_server(FakeSmtpServer()) as server, Harness() as harness:
        use_the_guide(project, settings, port=server.port)
        for rolls_back in (True, False):
            with transaction.atomic():
                project.run(GUIDE.block("import send_mail"))
                transaction.set_rollback(rolls_back)
        assert [job.wire_name for job in harness.enqueued()] == ["backwave.send_mail"]
        assert not server.offered
        harness.run_until_idle()
    assert server.recipients == [["ada@example.com"]]


def test_the_guides_test_passes(monkeypatch, tmp_path, settings, db, mailoutbox):
    given = Project(monkeypatch, tmp_path).run(GUIDE.block("def test_mail"), send_mail=send_mail)
    with Harness(run_twice=True, strict=True) as harness:
        given.test_mail_waits_for_a_pump(settings, harness, mailoutbox)
    assert mailoutbox[0].to == ["ada@example.com"]
