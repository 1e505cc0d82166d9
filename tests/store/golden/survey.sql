WITH RECURSIVE served AS (
  SELECT clock_timestamp() AS began, s.value AS name, q."window" IS NOT NULL
      OR EXISTS (SELECT 1 FROM "backwave_limit" c WHERE c.key = ('queue:' || s.value)) AS limited,
    q."window" AS hours, (SELECT j.shelf FROM "backwave_job" j CROSS JOIN generate_series(1, (SELECT 1)) AS one_row WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.spent >= 0 AND j.state = ANY (ARRAY[(SELECT 'scheduled'::text)])
    AND j.queue = s.value AND j.shelf >= 0 ORDER BY j.shelf DESC LIMIT 1) AS last_shelf
  FROM unnest(%(queues)s::text[]) AS s(value) LEFT JOIN "backwave_queue" q ON q.name = s.value
  WHERE (q.name IS NULL OR NOT (q.paused AND (q.paused_until IS NULL OR q.paused_until > %(now)s)))
    AND NOT EXISTS (SELECT 1 FROM "backwave_queue" a WHERE a.name = '' AND a.paused AND (a.paused_until IS NULL OR a.paused_until > %(now)s))
    AND NOT EXISTS (SELECT 1 FROM "backwave_environment" e WHERE e.name <> %(environment)s) AND EXISTS (SELECT FROM pg_index i WHERE i.indrelid = 'backwave_environment'::regclass AND i.indisprimary)),
plain_priority(queue, priority) AS (
  SELECT served.name, (SELECT j.priority FROM "backwave_job" j WHERE j.state = 'scheduled' AND j.limit_key IS NULL
    AND j.queue = served.name ORDER BY j.priority DESC LIMIT 1) FROM served
  UNION ALL
  SELECT p.queue, (SELECT j.priority FROM "backwave_job" j WHERE j.state = 'scheduled' AND j.limit_key IS NULL
    AND j.queue = p.queue AND j.priority < p.priority ORDER BY j.priority DESC LIMIT 1)
  FROM plain_priority p WHERE p.priority IS NOT NULL),
plain(queue, is_keyed, priority, last_due, next_due) AS (
  SELECT p.queue, false, p.priority,
    (SELECT j.due_at FROM "backwave_job" j WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = p.queue AND j.priority = p.priority AND j.due_at <= %(now)s ORDER BY j.due_at DESC LIMIT 1),
    (SELECT j.due_at FROM "backwave_job" j WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = p.queue AND j.priority = p.priority AND j.due_at > %(now)s ORDER BY j.due_at LIMIT 1)
  FROM plain_priority p WHERE p.priority IS NOT NULL),
keyed_priority(queue, priority) AS (
  SELECT served.name, (SELECT j.priority FROM "backwave_job" j CROSS JOIN generate_series(1, (SELECT 1)) AS one_row WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.spent >= 0 AND j.state = ANY (ARRAY[(SELECT 'scheduled'::text)]) AND j.shelf IS NULL
    AND j.queue = served.name ORDER BY j.shelf DESC, j.priority DESC LIMIT 1) FROM served
  UNION ALL
  SELECT p.queue, (SELECT j.priority FROM "backwave_job" j CROSS JOIN generate_series(1, (SELECT 1)) AS one_row WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.spent >= 0 AND j.state = ANY (ARRAY[(SELECT 'scheduled'::text)]) AND j.shelf IS NULL
    AND j.queue = p.queue AND j.priority < p.priority ORDER BY j.shelf DESC, j.priority DESC LIMIT 1)
  FROM keyed_priority p WHERE p.priority IS NOT NULL),
keyed(queue, is_keyed, priority, last_due, next_due) AS (
  SELECT p.queue, true, p.priority,
    (SELECT j.due_at FROM "backwave_job" j CROSS JOIN generate_series(1, (SELECT 1)) AS one_row WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.spent >= 0 AND j.state = ANY (ARRAY[(SELECT 'scheduled'::text)]) AND j.shelf IS NULL AND j.queue = p.queue AND j.priority = p.priority AND j.due_at <= %(now)s ORDER BY j.shelf DESC, j.due_at DESC LIMIT 1),
    (SELECT j.due_at FROM "backwave_job" j CROSS JOIN generate_series(1, (SELECT 1)) AS one_row WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.spent >= 0 AND j.state = ANY (ARRAY[(SELECT 'scheduled'::text)]) AND j.shelf IS NULL AND j.queue = p.queue AND j.priority = p.priority AND j.due_at > %(now)s ORDER BY j.shelf, j.due_at LIMIT 1)
  FROM keyed_priority p WHERE p.priority IS NOT NULL)
SELECT served.name, served.limited, served.hours, served.last_shelf, l.is_keyed, l.priority,
  l.last_due, l.next_due, EXISTS (SELECT 1 FROM "backwave_jobtypepause" u WHERE u.is_finished = false) AS any_type_pause, clock_timestamp() AS clock,
  served.began
FROM served LEFT JOIN (SELECT * FROM plain UNION ALL SELECT * FROM keyed) l ON l.queue = served.name;
