"""The protocol number, by which a process knows what the pumps of other releases can do.

Each pump writes the newest number into its row. Add a number when other processes must know whether
a pump has a new behaviour. Version strings cannot serve for that, because each commit is a release.

Pumps up to 1.2 wrote no number, but one flag per release, so their number is the count of their
flags. Newer pumps still set both flags, because running processes of 1.1 and 1.2 read them.
"""

from enum import IntEnum
from typing import Final


class PumpProtocol(IntEnum):
    """What a pump can do, named after the release that introduced it. Earlier pumps have 0."""

    #: It obeys strict rates and the pauses of job types.
    V1_1 = 1
    #: It obeys the start and end of schedules, and keeps shelves up to date.
    V1_2 = 2
    #: It writes its protocol number, and does not run a cancelled job's successor if that job
    #: succeeds after all.
    V1_3 = 3


CURRENT_PROTOCOL: Final = PumpProtocol.V1_3
