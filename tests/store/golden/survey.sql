WITH RECURSIVE served(name, limited, hours, last_share) AS (
  SELECT s.value, q."window" IS NOT NULL
      OR EXISTS (SELECT 1 FROM "backwave_limit" c WHERE c.key = ('queue:' || s.value)),
    q."window",
    (SELECT j.share FROM "backwave_job" j
      WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.queue = s.value
      ORDER BY j.share DESC LIMIT 1)
  FROM unnest(%(queues)s::text[]) AS s(value) LEFT JOIN "backwave_queue" q ON q.name = s.value
  WHERE q.name IS NULL OR NOT q.paused OR q.paused_until <= %(now)s),
lane(queue, priority) AS (
  SELECT served.name, (SELECT min(j.priority) FROM "backwave_job" j
    WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = served.name) FROM served
  UNION ALL
  SELECT lane.queue, (SELECT min(j.priority) FROM "backwave_job" j
    WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = lane.queue
      AND j.priority > lane.priority)
  FROM lane WHERE lane.priority IS NOT NULL)
SELECT served.name, served.limited, served.hours, served.last_share, lane.priority,
  (SELECT min(j.due_at) FROM "backwave_job" j
    WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = lane.queue
      AND j.priority = lane.priority) AS first_due,
  clock_timestamp() AS clock, COALESCE(statement_timestamp(), clock_timestamp()) AS began
FROM served LEFT JOIN lane ON lane.queue = served.name AND lane.priority IS NOT NULL;
