"""The rules of a job's life: states, outcomes, retries and workflows. Start with ``states``."""
