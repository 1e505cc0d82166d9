"""Compares the results of generated canvases on Redis, on the previous release and on this code."""
