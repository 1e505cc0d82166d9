WITH call AS MATERIALIZED (
  SELECT * FROM unnest(%(batch_key)s::text[], %(queue)s::text[], %(priority)s::smallint[],
    %(spent)s::int[], %(lost)s::smallint[], %(limit_key)s::text[], %(leaders)s::uuid[],
    %(after_due)s::timestamptz[], %(latest)s::timestamptz[], %(items_left)s::int[],
    %(bytes_left)s::int[])
    WITH ORDINALITY AS c(batch_key, queue, priority, spent, lost, limit_key, leader, after_due,
      latest, items_left, bytes_left, ord)),
pick AS MATERIALIZED (
  SELECT f.id, c.ord FROM call c LEFT JOIN LATERAL (
    SELECT n.number - 1 AS jobs FROM (
      SELECT row_number() OVER so_far AS number, x.id, sum(x.items) OVER so_far AS items, sum(x.bytes) OVER so_far AS bytes
      FROM (SELECT t.id, COALESCE(t.batch_items, 1) AS items, octet_length(t.payload) AS bytes
      FROM "backwave_job" t
      WHERE t.state = 'scheduled' AND t.batch_key = c.batch_key AND t.queue = c.queue
        AND t.priority = c.priority AND t.spent = c.spent AND t.lost = c.lost
        AND (t.due_at, t.id) > (c.after_due, c.leader) AND t.due_at <= c.latest
        AND (t.limit_key IS NOT DISTINCT FROM c.limit_key AND (t.due_at <= %(now)s OR t.run = 0) AND (t.deadline IS NULL OR t.deadline > %(now)s)
  AND COALESCE(t.interrupted, 0) < 5) IS TRUE
      ORDER BY t.due_at, t.id LIMIT c.items_left) x
      WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)) n
    WHERE n.items > c.items_left OR n.bytes > c.bytes_left LIMIT 1) room ON true
  CROSS JOIN LATERAL (
    SELECT x.id, sum(x.items) OVER so_far AS items, sum(x.bytes) OVER so_far AS bytes
    FROM (SELECT t.id, COALESCE(t.batch_items, 1) AS items, octet_length(t.payload) AS bytes
      FROM "backwave_job" t
      WHERE t.state = 'scheduled' AND t.batch_key = c.batch_key AND t.queue = c.queue
        AND t.priority = c.priority AND t.spent = c.spent AND t.lost = c.lost
        AND (t.due_at, t.id) > (c.after_due, c.leader) AND t.due_at <= c.latest
        AND (t.limit_key IS NOT DISTINCT FROM c.limit_key AND (t.due_at <= %(now)s OR t.run = 0) AND (t.deadline IS NULL OR t.deadline > %(now)s)
  AND COALESCE(t.interrupted, 0) < 5) IS TRUE
      ORDER BY t.due_at, t.id LIMIT COALESCE(room.jobs, c.items_left) FOR UPDATE SKIP LOCKED) x
    WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)) f
  WHERE f.items <= c.items_left AND f.bytes <= c.bytes_left),

batch AS MATERIALIZED (SELECT array_agg(p.id) AS ids, array_agg(p.ord) AS ords FROM pick p),
claimed AS (
  UPDATE "backwave_job" j SET state = 'leased', run = LEAST(j.run, 2147483646) + 1, shelf = NULL,
    max_attempts = COALESCE(j.own_attempts, split_part(
      COALESCE(substring(j.own_retry FROM '^([0-9]{1,5}(;[0-9.e+-]+){4,5})'), %(own)s::jsonb ->> j.wire_name, %(retry)s), ';', 1)::int),
    at_most_once = (j.wire_name = ANY (%(once)s::text[])) IS TRUE, due_at = LEAST(j.due_at, %(now)s)
  WHERE j.id = ANY ((SELECT b.ids FROM batch b)::uuid[])
  RETURNING ((SELECT lpad(to_hex(pg_current_xact_id()::text::bigint), 20, '0'))
    || right(gen_random_uuid()::text, 12))::uuid AS lease_id, j.id,
    (SELECT c.ord FROM call c WHERE c.batch_key = j.batch_key
      AND (c.queue, c.priority, c.spent, c.lost) = (j.queue, j.priority, j.spent, j.lost)
      AND c.limit_key IS NOT DISTINCT FROM j.limit_key LIMIT 1) AS ord,
    j.wire_name, j.queue, j.run, j.spent, j.payload, j.payload_version, j.tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since, j.schedule, j.scheduled_for, j.workflow, j.trace, j.created_at, j.own_timeout_seconds, j.priority, j.lost, j.crashed, j.at_most_once, j.interrupted, j.blamed, j.retrying_since, j.progress, j.owner, j.exemption, j.batch_key, j.batch_items, j.item_record, j.unique_key, j.max_attempts || ltrim(
      COALESCE(substring(j.own_retry FROM '^([0-9]{1,5}(;[0-9.e+-]+){4,5})'), %(own)s::jsonb ->> j.wire_name, %(retry)s), '0123456789'
    ) AS retry),
leased AS (
  INSERT INTO "backwave_lease" (id, job_id, queue, leader, pump_id, run, acquired_at, expires_at,
    cancel_requested, retry)
  SELECT c.lease_id, c.id, c.queue, (%(leaders)s::uuid[])[c.ord], %(pump)s, c.run, %(now)s, %(expires)s, false,
    c.retry FROM claimed c)
SELECT j.lease_id, j.id AS job_id, j.wire_name, j.queue, j.run, j.spent, j.payload, j.payload_version, j.tags::text AS tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since, j.schedule, j.scheduled_for, j.workflow, j.trace, j.retry, j.created_at, j.own_timeout_seconds, %(expires)s::timestamptz AS expires_at, j.priority, j.lost, j.crashed, j.at_most_once, COALESCE(j.interrupted, 0) AS interrupted, COALESCE(j.blamed, 0) AS blamed, j.retrying_since, false AS has_progressed, (j.unique_key IS NOT NULL OR j.schedule IS NOT NULL AND (SELECT s.no_overlap FROM "backwave_schedule" s WHERE s.name = j.schedule) IS TRUE) AS is_exclusive, j.progress, j.owner, j.exemption, (j.owner IS NOT NULL AND j.exemption IS NULL AND (SELECT c.name FROM "backwave_closedowner" c WHERE c.name = j.owner) IS NOT NULL) AS is_owner_closed, j.batch_key, j.batch_items, j.item_record, NULL AS followers, j.ord, clock_timestamp() AS clock
FROM claimed j ORDER BY j.ord, j.due_at, j.id;
