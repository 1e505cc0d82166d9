"""The two promises: programs of each release keep working, and its data opens.

``record`` writes what a release offers and stores. The tests need only these files.
"""
