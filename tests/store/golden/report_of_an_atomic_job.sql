WITH released AS (DELETE FROM "backwave_lease" WHERE id = %(lease)s RETURNING job_id, pump_id, run),
applied AS (
  UPDATE "backwave_job" j SET state = 'succeeded'::text, cause = %(cause)s::text, shelf = NULL,
  spent = LEAST(j.spent, 2147483646) + False::int,
  retrying_since = CASE WHEN False THEN NULL::timestamptz ELSE j.retrying_since END,
  retry_until = CASE WHEN False THEN NULL::timestamptz ELSE j.retry_until END,
  lost = CASE WHEN True THEN 0
    ELSE LEAST(j.lost, 32766) + ('succeeded'::text = 'lapsed')::int END,
  crashed = CASE WHEN True THEN 0
    ELSE LEAST(j.crashed, 32766) + ('succeeded'::text = 'crashed')::int END,
  interrupted = CASE WHEN True THEN NULL
    WHEN false THEN LEAST(COALESCE(j.interrupted, 0), 32766) + 1
    ELSE j.interrupted END,
  blamed = CASE WHEN True THEN NULL
    WHEN false THEN (false IS TRUE)::int + LEAST(COALESCE(j.blamed, 0), 32766)
    ELSE j.blamed END,
  due_at = COALESCE(NULL::timestamptz, j.due_at),
  terminal_at = CASE WHEN true THEN %(now)s END,
  unique_live = CASE WHEN true THEN NULL ELSE j.unique_live END,
  output = CASE WHEN 'succeeded'::text = 'succeeded' THEN %(output)s::text ELSE COALESCE(%(output)s::text, j.output) END,
  tags = CASE WHEN %(tags)s::text IS NULL THEN j.tags ELSE j.tags || %(tags)s::text::jsonb END,
  item_record = CASE WHEN 'succeeded'::text <> 'succeeded' THEN j.item_record END,
  progress = COALESCE(%(progress)s::text, j.progress), unroutable_since = NULL::timestamptz,
  fingerprint = CASE WHEN False THEN COALESCE(NULLIF(NULL, ''), 'succeeded'::text)
    WHEN 'succeeded'::text = 'released' THEN COALESCE(NULL, j.fingerprint) END,
  failed_at = CASE WHEN False THEN %(now)s
    WHEN 'succeeded'::text = 'released' AND NULL IS NOT NULL THEN %(now)s
    WHEN 'succeeded'::text = 'released' THEN j.failed_at END
  WHERE j.id = (SELECT r.job_id FROM released r) RETURNING j.id, j.spent),
history AS (
  INSERT INTO "backwave_outcome" (job_id, run, attempt, kind, state, cause, pump_id, started_at,
  finished_at, error_class, message, traceback, fingerprint, log, next_due_at, leader, followers)
SELECT j.id, (SELECT r.run FROM released r), LEAST(j.spent, 2147483646) + 1, 'succeeded'::text, 'succeeded'::text, %(cause)s::text, (SELECT r.pump_id FROM released r), %(started)s::timestamptz,
  %(finished)s::timestamptz, NULL, NULL, NULL, NULL, %(log)s::text, NULL::timestamptz,
  NULL, NULL
  FROM applied j),
queued AS (
  INSERT INTO "backwave_settlequeue" (parent_id) SELECT j.id FROM applied j
  WHERE (SELECT true FROM "backwave_dependency" d WHERE d.parent_id = j.id AND NOT d.settled LIMIT 1)
  RETURNING id)
SELECT (SELECT 'succeeded' FROM applied) AS final, false AS busy,
  (SELECT q.id FROM queued q) AS queued, clock_timestamp() AS clock;
