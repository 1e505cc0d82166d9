"""The job lifecycle: states, outcomes, retries and workflows. Start with ``states``."""
