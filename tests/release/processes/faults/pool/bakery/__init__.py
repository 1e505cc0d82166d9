"""A sample that resembles a real project: it starts slowly, loads a model, and has ``SERVICES``."""
