"""Hides what macOS lacks, and forbids forks, which are not safe there."""

import os
import sys

from backwave_django.pumps import platforms


def refuse_proc_and_forks(event, arguments):
    assert event != "os.fork", "forks are not safe on macOS"
    if event in {"open", "os.listdir", "os.scandir"} and str(arguments[0]).startswith("/proc"):
        raise FileNotFoundError(arguments[0])


platforms.IS_LINUX = False
del os.waitid, os.sched_getaffinity
sys.addaudithook(refuse_proc_and_forks)
