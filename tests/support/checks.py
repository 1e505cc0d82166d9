"""System checks in a process where the tests have declared all kinds of job types."""

#: Silence these to keep the job types of other tests from failing a command.
ERROR_IDS = [f"backwave.E{number:03}" for number in range(200)] + ["backwave.W001"]
