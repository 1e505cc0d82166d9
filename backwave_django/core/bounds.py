"""The sizes and times that several modules must agree on, such as the lengths of columns.

Most other limits are constants of the module that applies them, and those of a claim are in
``core.claim.tuning``. Sizes are bytes of UTF-8 unless the name says otherwise.
"""

from datetime import UTC, datetime, timedelta

#: A payload refers to the work and does not contain it. A megabyte holds any sensible list of keys.
MAX_PAYLOAD_BYTES = 1024 * 1024
#: An output is read by dependents and shown to people; larger things belong in a file storage.
MAX_OUTPUT_BYTES = 1024 * 1024
#: A position marks where a job continues. It is written with every chunk, and carries no data.
MAX_POSITION_BYTES = 4096
#: Tags are read with every claim and listed with every row.
MAX_TAGS_BYTES = 4096
MAX_PROGRESS_DATA_BYTES = 64 * 1024
MAX_PROGRESS_MESSAGE_CHARS = 200
#: A deep traceback repeats itself; both its ends are kept.
MAX_TRACEBACK_CHARS = 32_000
MAX_MESSAGE_CHARS = 4_000
MAX_ERROR_CLASS_CHARS = 255

#: Job names and queue names are index keys and metric labels.
MAX_WIRE_NAME_CHARS = 200
MAX_QUEUE_CHARS = 100
#: The row with this name, which no queue can have, holds the pause of all queues and schedules.
ALL_QUEUES = ""
#: Jobs of a paused type are postponed to this time if the pause has no end. The column has no NULL.
UNTIL_RESUMED = datetime(9000, 1, 1, tzinfo=UTC)
MAX_ENVIRONMENT_CHARS = 100
MAX_UNIQUE_KEY_CHARS = 255
MAX_LIMIT_KEY_CHARS = 200
#: The keys of all limits of a job share one column, and a claim locks each.
MAX_LIMITS_PER_JOB = 8
MAX_SHARE_CHARS = 200
MAX_ABOUT_CHARS = 255
MAX_JOB_OWNER_CHARS = 200
MAX_GROUP_CHARS = 100
MAX_SCHEDULE_CHARS = 200
MAX_OWNER_CHARS = 100
MAX_WORKFLOW_CHARS = 200
MAX_STEP_CHARS = 200
#: A workflow's step names and their IDs share one column. Even fully escaped, this fits into
#: MariaDB's default packet.
MAX_NAMED_STEPS_BYTES = 8_000_000
MAX_CHECKPOINT_NAME_CHARS = 200
#: The name of a wait is stored with a prefix, in the same column.
MAX_WAIT_NAME_CHARS = 180
MAX_REASON_CHARS = 2_000
MAX_ACTOR_CHARS = 150

#: The priorities that a caller may pass. They are stored inverted, so ascending order puts the most
#: urgent first.
MIN_PRIORITY = -100
MAX_PRIORITY = 100

MAX_BATCH = 500
#: The jobs of one ``ctx.gather()``. Their IDs are one saved value, and each attempt reads them all.
MAX_GATHERED_JOBS = 10_000
#: Past 100 rows a batch gains nothing, and it holds its locks for longer.
MAX_DEFAULT_BATCH_SIZE = 100
#: Children that one reporting transaction settles itself; the sweep takes the rest.
MAX_SETTLED_IN_REPORT = 1_000
#: Rows that one maintenance command touches, so that ordinary claims alternate with it.
SWEEP_BATCH = 500
PURGE_BATCH = 1_000
#: The purge leaves an unfinished job this many of its snoozed attempts. An index has this number.
KEPT_SNOOZES = 100
#: How many schedules a pump checks for edits in each round of maintenance, due or not.
SCHEDULE_EDIT_CHECK_BATCH = 50
#: How many due schedules a pump reads in one call, and updates in one transaction.
DUE_SCHEDULES_BATCH = 100
#: Rows sent in one INSERT; more are sent as several statements of the same transaction.
ENQUEUE_CHUNK = 1_000

#: A shorter snooze or retry is a busy loop.
MIN_SNOOZE = timedelta(seconds=1)
#: How long an unroutable job waits after its release, and how long a pump leaves its type to
#: others.
MIN_UNROUTABLE_DELAY = timedelta(seconds=1)
MAX_UNROUTABLE_DELAY = timedelta(seconds=60)
#: After a timeout was signalled, a job function gets this long before its slot is replaced.
TIMEOUT_GRACE_PERIOD = timedelta(seconds=5)
#: Job functions are asked to stop this long before the shutdown timeout ends.
DRAIN_CANCEL_LEAD_TIME = timedelta(seconds=2)
#: How long job functions have to stop when a drain is cut short.
SHORT_DRAIN_GRACE = timedelta(milliseconds=250)
#: How often a pump stores the progress of running jobs and asks for cancellations. A page that
#: polls every second then shows progress within 2 s.
PROGRESS_INTERVAL = timedelta(milliseconds=750)
#: A drain still ends if the database is down during its last report.
EXIT_GRACE = timedelta(seconds=1)
#: After a web process has sent a hint (a wake-up notification), it sends no other for this long. So
#: pumps poll once more at the end of that time.
HINT_THROTTLE_WINDOW = timedelta(milliseconds=10)
#: When hints cause empty claims, the pump delays the next by this many times the claim's duration.
EMPTY_HINT_BACKOFF_FACTOR = 5
#: A pump backs off after this many hints or due times in a row have led to empty polls. One job
#: that another pump takes causes two. So does a needless hint about the pump's own job, together
#: with its follow-up poll.
EMPTY_POLLS_BEFORE_BACKOFF = 3
#: While jobs are announced, one of a queue's backed-off pumps polls about this often.
IDLE_POLL_STAGGER = timedelta(milliseconds=25)
#: Jobs claimed after a hint start before their pump claims again, because both need the
#: interpreter. A short job ends meanwhile, and is reported with the next claim.
CLAIM_COOLDOWN = timedelta(milliseconds=1)
#: An outcome whose row is locked is reported again after about two round trips of a busy pump.
LOCKED_ROW_RETRY_DELAY = timedelta(milliseconds=10)
PURGE_INTERVAL = timedelta(minutes=1)

#: The largest value of an integer column. A higher limit is the same as no limit.
MAX_CONCURRENCY_LIMIT = 2**31 - 1
#: A token takes a whole number of microseconds, so a higher rate would limit nothing.
MAX_RATE = 1_000_000
MAX_RATE_PERIOD = timedelta(days=366)
#: The clocks of pumps may differ by this much, so a bucket may take this much longer to fill.
MAX_RATE_CLOCK_SKEW = timedelta(seconds=1)
#: A job reserves slots under limits only after waiting this long, because most need none.
RESERVE_SLOT_AFTER = timedelta(seconds=1)
#: After this long, a higher priority in another queue no longer takes a job's reserved slot.
STARVING_AFTER = timedelta(seconds=5)
#: Holds and reservations are kept for this long after their end, because they show why jobs have
#: waited, and whose turn it is.
HOLD_AND_RESERVATION_RETENTION = timedelta(days=1)
MAX_RATE_CHARS = 40
#: Twice the length of a string with a different window for each day of the week.
MAX_WINDOW_CHARS = 500
#: A stored rate or window that this code cannot read stops its own queue or key, and is read again
#: after this.
INVALID_LIMIT_RECHECK_INTERVAL = timedelta(minutes=1)
#: Pages count this many rows at most.
MAX_ROWS_COUNTED_PER_PAGE = 10_000
