"""One process with its pumps, from the start to the exit code. Start with ``node``."""
