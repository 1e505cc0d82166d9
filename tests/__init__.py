"""Everything that checks backwave_django. ``python -m tests`` runs the everyday tier."""

import gc

# By default, the collector walks over all modules again and again while a process starts. This also
# reaches the hundreds of processes whose settings are in this package.
gc.set_threshold(20_000)
