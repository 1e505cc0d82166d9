"""The former name of ``core.lifecycle``, which pickles and a project's migrations may contain."""

import sys

from backwave_django.core.lifecycle import observers, retries, states, workflows

# These modules have public classes.
for module in (observers, retries, states, workflows):
    sys.modules[module.__name__.replace(".lifecycle.", ".jobs.")] = module
