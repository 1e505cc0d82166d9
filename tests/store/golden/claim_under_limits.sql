WITH pick AS MATERIALIZED (
  SELECT j.id, s.ord
  FROM unnest(%(queues)s::text[], %(priorities)s::smallint[], %(shares)s::text[], %(keys)s::text[],
    %(counts)s::int[], %(floors)s::timestamptz[], %(floor_ids)s::uuid[])
    WITH ORDINALITY AS s(queue, priority, share, key, wanted, floor_due, floor_id, ord)
  CROSS JOIN LATERAL (
    SELECT plain.id FROM (
      SELECT b.id FROM "backwave_job" b
      WHERE s.key IS NULL AND b.state = 'scheduled' AND b.limit_key IS NULL AND b.queue = s.queue
        AND b.priority = s.priority AND b.due_at <= %(now)s
        AND (b.due_at, b.id) >= (s.floor_due, s.floor_id)
        AND (b.deadline IS NULL OR b.deadline > %(now)s)
      AND (b.wire_name || ' ' || b.payload_version = ANY(%(others)s)) IS NOT TRUE
      AND (b.wire_name = ANY(%(paused)s)) IS NOT TRUE
      ORDER BY b.due_at, b.id LIMIT s.wanted FOR UPDATE SKIP LOCKED) plain
    UNION ALL
    (SELECT keyed.id FROM (
      SELECT j.ctid FROM (
        SELECT t.ctid, t.*, true AS is_read FROM "backwave_job" t
        UNION ALL SELECT t.ctid, t.*, false FROM "backwave_job" t) j CROSS JOIN generate_series(1, (SELECT 1)) AS one_row
      WHERE CASE WHEN j.is_read THEN j.share = s.share END
        AND j.state = 'scheduled' AND j.queue = s.queue AND j.limit_key = s.key
        AND j.priority = s.priority AND j.due_at <= %(now)s
        AND (j.due_at, j.id) >= (s.floor_due, s.floor_id) AND (j.deadline IS NULL OR j.deadline > %(now)s)
      AND (j.wire_name || ' ' || j.payload_version = ANY(%(others)s)) IS NOT TRUE
      AND (j.wire_name = ANY(%(paused)s)) IS NOT TRUE
      ORDER BY j.share, j.due_at, j.id LIMIT s.wanted + 64) x
    CROSS JOIN LATERAL (
      SELECT t.id FROM "backwave_job" t
      WHERE t.ctid = x.ctid
        AND (t.state = 'scheduled' AND t.queue = s.queue AND t.limit_key = s.key
          AND t.due_at <= %(now)s AND (t.deadline IS NULL OR t.deadline > %(now)s)) IS TRUE
      FOR UPDATE SKIP LOCKED) keyed
    LIMIT s.wanted)) j
  WHERE NOT EXISTS (SELECT 1 FROM "backwave_environment" e WHERE e.name <> %(environment)s) AND EXISTS (SELECT FROM pg_index i WHERE i.indrelid = 'backwave_environment'::regclass AND i.indisprimary)
  LIMIT %(size)s),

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
