"""A timeout that is raised just after a library has taken a lock that all threads need."""

import subprocess
import sys

import pytest

SCRIPT = """
import gc, logging.handlers, os, queue, sys, threading, time
import django
from asgiref.local import Local
from django.conf import settings
from django.core.cache import caches
from django.urls import path, reverse
from django.utils import timezone, translation
from backwave_django.core.driver.commands import CancelReason
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.attempts.interruption import InterruptGuard

settings.configure(ROOT_URLCONF="__main__")
django.setup()
urlpatterns = [path("", print, name="home")]
logging.basicConfig(filename=os.devnull)
of_a_library = Local()
queued = logging.Logger("queued")
queued.addHandler(logging.handlers.QueueHandler(queue.Queue()))
use = lambda: eval(sys.argv[1])
use()
gc.freeze()  # as Celery's prefork pool does


def job():
    try:
        while True:
            use()
    except BaseException:
        if "queued" in sys.argv[1]:
            raise
        # Celery's tasks catch their soft time limit.


sys.setswitchinterval(0.0001)
for _ in range(40):
    jobs = {AttemptSignals(): threading.Event() for _ in range(4)}

    def work(signals):
        try:
            InterruptGuard(signals).run(job)
        finally:
            jobs[signals].set()
            time.sleep(600)  # A new thread could get this one's ID, and with it the lock.

    for signals in jobs:
        threading.Thread(target=work, args=[signals], daemon=True).start()
    time.sleep(0.01)
    for signals in jobs:
        signals.cancel(CancelReason.TIMEOUT)
    for has_ended in jobs.values():
        has_ended.wait()
    use()
print("done")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "use",
    [
        "translation.gettext('yes'), reverse('home'), timezone.localtime(), caches['default']",
        "getattr(of_a_library, 'user', None)",
        "logging.getLogger('shop').warning('a row')",
        "queued.warning('a row'), queued.handlers[0].queue.get()",
    ],
)
def test_other_threads_can_still_use_the_library(use):
    command = [sys.executable, "-c", SCRIPT, use]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert result.stdout == "done\n"
