"""Which due jobs a claim starts.

``store.claim`` explains how a claim works, with its surveys, levels, subqueues and shelves. Here,
``backlog`` explains what a pump remembers about subqueues, and ``turns`` whose job is next.
"""
