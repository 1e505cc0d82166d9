"""The ``memory_limit`` of a job, in its own process."""

import resource
from pathlib import Path

from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.pumps.attempts.execution import Handler
from backwave_django.pumps.platforms import IS_LINUX


def limit_memory(wire_name: str) -> None:
    """Limit this process to its current memory plus the job type's ``memory_limit``.

    This limits the data segment. A limit on address space would be too strict, because each thread
    reserves 70 MB of it. The allocator mimalloc, which free-threaded Python uses, adds 1 GiB to the
    data segment in advance, so a job can fill the rest of that beyond its limit.
    """
    job_type = registry.find(wire_name)
    if job_type is None or job_type.memory_limit is None or not IS_LINUX:
        return
    status = Path("/proc/self/status").read_text()
    kilobytes = int(status.partition("VmData:")[2].split()[0])
    _, maximum = resource.getrlimit(resource.RLIMIT_DATA)
    limit = kilobytes * 1024 + job_type.memory_limit
    # A negative ``maximum`` means that the system sets no hard limit.
    resource.setrlimit(
        resource.RLIMIT_DATA, (limit if maximum < 0 else min(limit, maximum), maximum)
    )


def lift_memory_limit_on_error(handler: Handler) -> Handler:
    """Return a handler that lifts the memory limit after a failure.

    Reporting the failure needs memory.
    """
    limits = resource.getrlimit(resource.RLIMIT_DATA)

    def handle(context: JobContext) -> object:
        try:
            return handler(context)
        except BaseException:
            if IS_LINUX:
                resource.setrlimit(resource.RLIMIT_DATA, limits)
            raise

    return handle
