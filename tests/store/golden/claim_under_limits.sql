WITH pick AS MATERIALIZED (
  SELECT p.id, p.ord, gen_random_uuid() AS lease_id
  FROM unnest(%(ids)s::uuid[]) WITH ORDINALITY AS p(id, ord)),

claimed AS (
  UPDATE "backwave_job" j SET state = 'leased', run = LEAST(j.run, 2147483646) + 1,
    max_attempts = COALESCE(j.own_attempts, split_part(
      COALESCE(substring(j.own_retry FROM '^([0-9]{1,5}(;[0-9.e+-]+){4})'), %(own)s::jsonb ->> j.wire_name, %(retry)s), ';', 1)::int),
    at_most_once = (j.wire_name = ANY (%(once)s::text[])) IS TRUE
  FROM pick WHERE j.id = pick.id AND j.id = ANY (ARRAY(SELECT p.id FROM pick p))
  RETURNING pick.lease_id, pick.ord, j.id, j.wire_name, j.queue, j.run, j.spent, j.payload,
    j.payload_version, j.tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since, j.schedule,
    j.scheduled_for, j.workflow, j.trace, j.created_at, j.own_timeout_seconds, j.priority, j.lost,
    j.crashed, j.at_most_once, j.max_attempts || ltrim(
      COALESCE(substring(j.own_retry FROM '^([0-9]{1,5}(;[0-9.e+-]+){4})'), %(own)s::jsonb ->> j.wire_name, %(retry)s), '0123456789'
    ) AS retry),
leased AS (
  INSERT INTO "backwave_lease" (id, job_id, queue, limit_key, pump_id, run, acquired_at, expires_at,
    cancel_requested, retry)
  SELECT c.lease_id, c.id, c.queue, c.limit_key, %(pump)s, c.run, %(now)s, %(expires)s, false,
    c.retry FROM claimed c)
SELECT lease_id, id AS job_id, wire_name, queue, run, spent, payload, payload_version,
  tags::text AS tags, due_at, deadline, limit_key, unroutable_since, schedule, scheduled_for,
  workflow, trace, retry, created_at, own_timeout_seconds, %(expires)s::timestamptz AS expires_at,
  priority, lost, crashed, at_most_once, clock_timestamp() AS clock
FROM claimed ORDER BY ord, due_at, id;
