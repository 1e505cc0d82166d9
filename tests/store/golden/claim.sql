WITH asked AS MATERIALIZED (
  SELECT * FROM unnest(%(queues)s::text[], %(priorities)s::smallint[], %(floors)s::timestamptz[],
    %(floor_ids)s::uuid[]) WITH ORDINALITY AS l(queue, priority, floor_due, floor_id, ord)),
level AS MATERIALIZED (
  SELECT l.queue, l.priority, l.floor_due, l.floor_id, l.ord
  FROM asked l LEFT JOIN "backwave_queue" q ON q.name = l.queue
  WHERE q."window" IS NULL AND (q.name IS NULL OR NOT (q.paused AND (q.paused_until IS NULL OR q.paused_until > %(now)s)))
    AND NOT EXISTS (SELECT 1 FROM "backwave_queue" a WHERE a.name = '' AND a.paused AND (a.paused_until IS NULL OR a.paused_until > %(now)s))
    AND NOT EXISTS (SELECT 1 FROM "backwave_environment" e WHERE e.name <> %(environment)s) AND EXISTS (SELECT FROM pg_index i WHERE i.indrelid = 'backwave_environment'::regclass AND i.indisprimary)
    AND NOT EXISTS (SELECT 1 FROM "backwave_jobtypepause" u WHERE u.is_finished = false
      AND (u.paused_until IS NULL OR u.paused_until > %(now)s) AND (u.name = ANY(%(paused)s)) IS NOT TRUE)
    AND (SELECT c.key FROM "backwave_limit" c WHERE c.key = ('queue:' || l.queue)) IS NULL
    AND NOT EXISTS (SELECT FROM asked a CROSS JOIN LATERAL (
      SELECT FROM "backwave_job" k CROSS JOIN generate_series(1, (SELECT 1)) AS one_row
      WHERE k.state = 'scheduled' AND k.limit_key IS NOT NULL AND k.run >= 0 AND k.state = ANY (ARRAY[(SELECT 'scheduled'::text)]) AND k.queue = a.queue AND k.priority = a.priority
        AND k.due_at > %(keyed_after)s AND k.due_at <= %(now)s ORDER BY k.due_at LIMIT 1) keyed)
  ORDER BY l.ord),
pick AS MATERIALIZED (
  SELECT j.id, level.ord
  FROM level CROSS JOIN LATERAL (
    SELECT b.id FROM "backwave_job" b
    WHERE b.state = 'scheduled' AND b.limit_key IS NULL AND b.queue = level.queue
      AND b.priority = level.priority AND b.due_at <= %(now)s
      AND (b.due_at, b.id) >= (level.floor_due, level.floor_id)
      AND (b.deadline IS NULL OR b.deadline > %(now)s)
      AND (b.wire_name || ' ' || b.payload_version = ANY(%(others)s)) IS NOT TRUE
      AND (b.wire_name = ANY(%(paused)s)) IS NOT TRUE
    ORDER BY b.due_at, b.id LIMIT %(size)s FOR UPDATE SKIP LOCKED) j LIMIT %(size)s),

batch AS MATERIALIZED (SELECT array_agg(p.id) AS ids, array_agg(p.ord) AS ords FROM pick p),
claimed AS (
  UPDATE "backwave_job" j SET state = 'leased', run = LEAST(j.run, 2147483646) + 1, shelf = NULL,
    max_attempts = COALESCE(j.own_attempts, split_part(
      COALESCE(substring(j.own_retry FROM '^([0-9]{1,5}(;[0-9.e+-]+){4,5})'), %(own)s::jsonb ->> j.wire_name, %(retry)s), ';', 1)::int),
    at_most_once = (j.wire_name = ANY (%(once)s::text[])) IS TRUE
  WHERE j.id = ANY ((SELECT b.ids FROM batch b)::uuid[])
  RETURNING ((SELECT lpad(to_hex(pg_current_xact_id()::text::bigint), 20, '0'))
    || right(gen_random_uuid()::text, 12))::uuid AS lease_id, j.id,
    ((SELECT b.ords FROM batch b))[array_position((SELECT b.ids FROM batch b), j.id)] AS ord,
    j.wire_name, j.queue, j.run, j.spent, j.payload, j.payload_version, j.tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since, j.schedule, j.scheduled_for, j.workflow, j.trace, j.created_at, j.own_timeout_seconds, j.priority, j.lost, j.crashed, j.at_most_once, j.interrupted, j.blamed, j.retrying_since, j.progress, j.owner, j.exemption, j.batch_key, j.batch_items, j.item_record, j.unique_key, j.max_attempts || ltrim(
      COALESCE(substring(j.own_retry FROM '^([0-9]{1,5}(;[0-9.e+-]+){4,5})'), %(own)s::jsonb ->> j.wire_name, %(retry)s), '0123456789'
    ) AS retry),
leased AS (
  INSERT INTO "backwave_lease" (id, job_id, queue, limit_key, pump_id, run, acquired_at, expires_at,
    cancel_requested, retry)
  SELECT c.lease_id, c.id, c.queue, c.limit_key, %(pump)s, c.run, %(now)s, %(expires)s, false,
    c.retry FROM claimed c)
SELECT j.lease_id, j.id AS job_id, j.wire_name, j.queue, j.run, j.spent, j.payload, j.payload_version, j.tags::text AS tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since, j.schedule, j.scheduled_for, j.workflow, j.trace, j.retry, j.created_at, j.own_timeout_seconds, %(expires)s::timestamptz AS expires_at, j.priority, j.lost, j.crashed, j.at_most_once, COALESCE(j.interrupted, 0) AS interrupted, COALESCE(j.blamed, 0) AS blamed, j.retrying_since, false AS has_progressed, (j.unique_key IS NOT NULL OR j.schedule IS NOT NULL AND (SELECT s.no_overlap FROM "backwave_schedule" s WHERE s.name = j.schedule) IS TRUE) AS is_exclusive, j.progress, j.owner, j.exemption, (j.owner IS NOT NULL AND j.exemption IS NULL AND (SELECT c.name FROM "backwave_closedowner" c WHERE c.name = j.owner) IS NOT NULL) AS is_owner_closed, j.batch_key, j.batch_items, j.item_record, NULL AS followers, j.ord, clock_timestamp() AS clock
FROM claimed j ORDER BY j.ord, j.due_at, j.id;
