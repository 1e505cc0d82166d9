WITH input AS MATERIALIZED (
  SELECT * FROM unnest(%(lease_ids)s::uuid[], %(kinds)s::text[], %(states)s::text[],
    %(causes)s::text[], %(due)s::timestamptz[], %(outputs)s::text[], %(tags)s::text[],
    %(started)s::timestamptz[], %(finished)s::timestamptz[], %(error_classes)s::text[],
    %(messages)s::text[], %(tracebacks)s::text[], %(fingerprints)s::text[], %(logs)s::text[],
    %(progress)s::text[], %(interruptions)s::boolean[], %(blamed)s::boolean[],
    %(retrying_since)s::timestamptz[], %(retry_until)s::timestamptz[], %(leaders)s::uuid[],
    %(followers)s::text[])
    WITH ORDINALITY AS i(lease_id, kind, state, cause, due_at, output, tags, started_at,
      finished_at, error_class, message, traceback, fingerprint, log, progress, is_interruption,
      is_blamed, retrying_since, retry_until, leader, followers, ord)),
held AS MATERIALIZED (
  SELECT i.*, h.* FROM (SELECT * FROM input ORDER BY lease_id) i
  CROSS JOIN LATERAL (
    SELECT l.job_id, l.cancel_requested, l.pump_id, l.run FROM "backwave_lease" l WHERE l.id = i.lease_id
      AND (%(lapsed_by)s::timestamptz IS NULL OR l.expires_at <= %(lapsed_by)s::timestamptz)
    FOR UPDATE SKIP LOCKED) h),
decided AS MATERIALIZED (
  SELECT h.*, f.*,
    CASE WHEN h.cancel_requested AND h.state <> 'succeeded' THEN 'cancelled' ELSE h.state
      END AS final,
    CASE WHEN h.cancel_requested AND h.state <> 'succeeded' THEN 'operator' ELSE h.cause
      END AS reason
  FROM (SELECT * FROM held ORDER BY job_id) h
  CROSS JOIN LATERAL (
    SELECT j.unroutable_since AS since, LEAST(j.spent, 2147483646) AS spent FROM "backwave_job" j
    WHERE j.id = h.job_id
    FOR UPDATE SKIP LOCKED) f),
released AS (
  DELETE FROM "backwave_lease" l WHERE l.id = ANY (ARRAY(SELECT d.lease_id FROM decided d))),
verdict AS MATERIALIZED (
  SELECT d.*, d.final <> 'scheduled' AS ended, d.kind IN ('crashed', 'failed', 'gave_up', 'output_refused', 'timed_out') AS uses_attempt,
    d.kind IN ('cancelled', 'failed', 'gave_up', 'output_refused', 'snoozed', 'succeeded') AS has_survived, d.kind IN ('crashed', 'failed', 'gave_up', 'lapsed', 'output_refused', 'timed_out', 'undecodable', 'unroutable') AS is_failure,
    CASE WHEN d.final = 'scheduled' THEN COALESCE(d.due_at, %(now)s) END AS next_due_at,
    CASE WHEN d.kind = 'unroutable' THEN COALESCE(d.since, %(now)s)
      WHEN %(keeps_clock)s OR d.kind IN ('expired', 'undecodable', 'unroutable') THEN d.since END AS unroutable_since
  FROM decided d),
applied AS (
  UPDATE "backwave_job" j SET state = v.final, cause = v.reason, shelf = NULL,
  spent = v.spent + v.uses_attempt::int,
  retrying_since = CASE WHEN v.uses_attempt THEN v.retrying_since ELSE j.retrying_since END,
  retry_until = CASE WHEN v.uses_attempt THEN v.retry_until ELSE j.retry_until END,
  lost = CASE WHEN v.has_survived THEN 0
    ELSE LEAST(j.lost, 32766) + (v.kind = 'lapsed')::int END,
  crashed = CASE WHEN v.has_survived THEN 0
    ELSE LEAST(j.crashed, 32766) + (v.kind = 'crashed')::int END,
  interrupted = CASE WHEN v.has_survived THEN NULL
    WHEN v.is_interruption THEN LEAST(COALESCE(j.interrupted, 0), 32766) + 1
    ELSE j.interrupted END,
  blamed = CASE WHEN v.has_survived THEN NULL
    WHEN v.is_interruption THEN (v.is_blamed IS TRUE)::int + LEAST(COALESCE(j.blamed, 0), 32766)
    ELSE j.blamed END,
  due_at = COALESCE(v.next_due_at, j.due_at),
  terminal_at = CASE WHEN v.ended THEN %(now)s END,
  unique_live = CASE WHEN v.ended THEN NULL ELSE j.unique_live END,
  output = CASE WHEN v.final = 'succeeded' THEN v.output ELSE COALESCE(v.output, j.output) END,
  tags = CASE WHEN v.tags IS NULL THEN j.tags ELSE j.tags || v.tags::jsonb END,
  item_record = CASE WHEN v.final <> 'succeeded' THEN j.item_record END,
  progress = COALESCE(v.progress, j.progress), unroutable_since = v.unroutable_since,
  fingerprint = CASE WHEN v.is_failure THEN COALESCE(NULLIF(v.fingerprint, ''), v.kind)
    WHEN v.kind = 'released' THEN COALESCE(v.fingerprint, j.fingerprint) END,
  failed_at = CASE WHEN v.is_failure THEN %(now)s
    WHEN v.kind = 'released' AND v.fingerprint IS NOT NULL THEN %(now)s
    WHEN v.kind = 'released' THEN j.failed_at END
  FROM verdict v WHERE j.id = ANY (ARRAY[v.job_id])),
history AS (
  INSERT INTO "backwave_outcome" (job_id, run, attempt, kind, state, cause, pump_id, started_at,
  finished_at, error_class, message, traceback, fingerprint, log, next_due_at, leader, followers)
SELECT v.job_id, v.run, v.spent + 1, v.kind, v.final, v.reason, v.pump_id, v.started_at,
  v.finished_at, v.error_class, v.message, v.traceback, v.fingerprint, v.log, v.next_due_at,
  v.leader, v.followers
  FROM verdict v ORDER BY v.ord),
waited_for AS MATERIALIZED (
  SELECT v.job_id FROM verdict v CROSS JOIN LATERAL (
    SELECT 1 FROM "backwave_dependency" d WHERE d.parent_id = v.job_id AND NOT d.settled LIMIT 1) d
  WHERE v.ended),
queued AS (
  INSERT INTO "backwave_settlequeue" (parent_id) SELECT w.job_id FROM waited_for w RETURNING id, parent_id)
SELECT v.final, v.final IS NULL AND (SELECT true FROM "backwave_lease" l WHERE l.id = i.lease_id
    AND (SELECT j.id FROM "backwave_job" j WHERE j.id = l.job_id) IS NOT NULL) AS busy,
  q.id AS queued, clock_timestamp() AS clock
FROM input i LEFT JOIN verdict v ON v.lease_id = i.lease_id
LEFT JOIN queued q ON q.parent_id = v.job_id ORDER BY i.ord;
