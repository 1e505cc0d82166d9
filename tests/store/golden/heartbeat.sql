UPDATE "backwave_lease" SET expires_at = %(expires)s WHERE id = ANY(%(leases)s) AND (id IN (
  SELECT l.id FROM "backwave_lease" l WHERE l.id = ANY(%(leases)s) AND (l.pump_id = %(pump)s) IS TRUE
  ORDER BY l.id FOR NO KEY UPDATE OF l SKIP LOCKED)) IS TRUE
RETURNING id;
UPDATE "backwave_pump" SET seen_at = %(now)s, health = %(health)s, problem = %(problem)s,
  executing = %(executing)s, abandoned = %(abandoned)s, succeeded = %(succeeded)s,
  failed = %(failed)s, memory_bytes = %(memory)s, call_rate = %(call_rate)s,
  call_share = %(call_share)s, hint_rate = %(hint_rate)s
WHERE id = %(pump)s AND (id IN (
  SELECT p.id FROM "backwave_pump" p WHERE p.id = %(pump)s FOR UPDATE OF p SKIP LOCKED)) IS TRUE
RETURNING id;
SELECT l.id, l.cancel_requested FROM "backwave_lease" l WHERE l.pump_id = %(pump)s;
SELECT (SELECT p.drain_requested OR EXISTS (SELECT 1 FROM "backwave_environment" e WHERE e.name <> %(environment)s)
    FROM "backwave_pump" p WHERE p.id = %(pump)s) AS drain_requested,
  (SELECT count(*) FROM "backwave_pump" o JOIN "backwave_pump" p ON p.id = %(pump)s AND o.id <> p.id
    WHERE o.seen_at > %(since)s AND o.health = 'healthy' AND o.queues = p.queues) AS peers,
  clock_timestamp() AS clock;
