"""Black-box checks that jobs start in the order that the guide to limits promises.

``runner`` runs a workload on real stores in virtual time, and logs what can be observed: arrivals,
claims, ends and changes. ``checker`` checks that log against the ``rules``. It knows nothing of how
a store claims, and has its own reference model of limits in ``capacity``.
"""
