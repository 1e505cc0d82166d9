"""Runs the same canvases on each side, and finds those that this code has made worse."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import closing

from tests.release.celery.canvases.shapes import describe, generate, judge
from tests.release.formats.archives import PREVIOUS_RELEASE, unpack
from tests.release.message_brokers.brokers import Redis
from tests.support.paths import ROOT

MODULE = "tests.release.celery.canvases.side"


def observe(side, seeds, directory):
    """Return what the canvases of ``seeds`` do on "redis", the "previous" release or "this" code.

    The keys are stages and then seeds. After "sent", Backwave's sides have the stage "requeued", in
    which the failed tasks have succeeded. The first two sides are read from ``directory`` if it has
    them.
    """
    home = directory / f"{side}-{seeds.start}-{seeds.stop}"
    if side == "this" or not (home / "observed.json").exists():
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        if side == "redis":
            with closing(Redis(home)) as server:
                server.start()
                _run(seeds, home, server.url)
        else:
            if side == "previous":  # Python looks in the working directory first.
                (unpack(PREVIOUS_RELEASE) / "backwave_django").copy_into(home)
            _run(seeds, home, "backwave://")
    observed = json.loads((home / "observed.json").read_text())
    return {stage: {seed: observed[stage][str(seed)] for seed in seeds} for stage in observed}


def _run(seeds, home, url):
    environ = {name: value for name, value in os.environ.items() if "CELERY" not in name} | {
        "CANVAS_HOME": str(home),
        "CANVAS_URL": url,
        "DJANGO_SETTINGS_MODULE": MODULE,
        "PYTHONPATH": str(ROOT),
    }
    command = [sys.executable, "-m", MODULE, str(seeds.start), str(seeds.stop)]
    with (home / "output").open("w") as log:
        done = subprocess.run(command, cwd=home, env=environ, stdout=log, stderr=log, check=False)
    assert done.returncode == 0, (home / "output").read_text()[-5000:]


def judge_stage(stage, observations):
    """Return the verdict on each seed of a stage."""
    return {
        seed: judge(generate(seed, is_mended=stage == "requeued"), observed)
        for seed, observed in observations.items()
    }


def find_regressions(stage, reference, ours):
    """Describe each canvas that is worse in ``ours`` than in ``reference``.

    One that was right must do exactly the same, and one that was shuffled must be no worse.
    """
    before, after = judge_stage(stage, reference), judge_stage(stage, ours)
    return [
        f"seed {seed}: {describe(generate(seed))}\n  was {reference[seed]}\n  is  {ours[seed]}"
        for seed, verdict in before.items()
        if (verdict == "right" and ours[seed] != reference[seed])
        or (verdict == "shuffled" and after[seed] not in {"right", "shuffled"})
    ]
