"""Makes a process of the tests spend less time on garbage collection.

The tests start about a thousand Python processes, which do little besides importing Django. By
default, the collector would walk over all modules again and again during those imports, and several
times more at the exit. Together, that is about a quarter of such a process's CPU time.

Importing the package ``tests`` runs this module. CI also installs a copy as ``sitecustomize``, to
reach the sample projects that never import that package.
"""

import atexit
import gc
import os

#: Set this for a process whose memory is watched, because waiting garbage would look like a leak.
USUAL_GC_VARIABLE = "TEST_USUAL_GC"

if USUAL_GC_VARIABLE not in os.environ:
    gc.set_threshold(300_000)
atexit.register(gc.freeze)
