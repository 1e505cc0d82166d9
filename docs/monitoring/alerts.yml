# Alert rules for Prometheus. Add this file to rule_files, and adjust the thresholds.
groups:
  - name: backwave
    rules:
      - alert: BackwaveUnhealthy
        expr: backwave_alerts{severe="true"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Work is not being done: {{ $labels.code }}."
          remedy: "Run manage.py backwave_status to see the cause."
      - alert: BackwaveGroupHalted
        expr: backwave_group_health{health="halted"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No pump of group {{ $labels.group }} is running, and nobody stopped them."
          remedy: "Run manage.py backwave_status to see the cause."
      - alert: BackwaveGroupDegraded
        expr: backwave_group_health{health="degraded"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A pump of group {{ $labels.group }} has halted or is getting database errors."
          remedy: "Run manage.py backwave_status to see the cause."
      - alert: BackwaveJobsWait
        expr: backwave_alerts{code="backlog",severe="false"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Jobs have been due for over an hour, and no pause, window or limit holds them back."
          remedy: "Run manage.py backwave_status to see which queue, and start more workers for it."
      - alert: BackwaveWorkIsLost
        expr: backwave_alerts{code=~"failing|quarantined|missed"} > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs are dead-lettered or quarantined, or a schedule has skipped a run: {{ $labels.code }}."
          remedy: "Requeue or acknowledge them on the admin's dashboard."
      - alert: BackwaveNoSuccess
        expr: backwave_alerts{code="no_success"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The jobs of a type keep failing, and none has succeeded for about ten minutes."
          remedy: "Run manage.py backwave_status to see which type."
      - alert: BackwaveVendorOutage
        expr: backwave_alerts{code="outage"} > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs have been reporting the outage of a service for over ten minutes."
          remedy: "Run manage.py backwave_status to see which limit key is on hold."
      - alert: BackwaveAlertsUndelivered
        expr: backwave_alerts{code="undelivered"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Backwave cannot deliver its own alerts."
          remedy: "Look for the error in the log of your workers or web processes."
      # increase() cannot see the first value of a counter, so a new counter counts in full.
      - record: backwave:attempts:increase15m
        expr: |
          (backwave_attempts_total
            unless on (job, type, queue, outcome) last_over_time(backwave_attempts_total[1h] offset 15m)
            and on (job) last_over_time(backwave_healthy[1h] offset 15m))
          or increase(backwave_attempts_total[15m])
      # It takes ten failures, so that the retries of one unlucky job do not fire this.
      - alert: BackwaveAttemptsFail
        expr: |
          sum by (type) (backwave:attempts:increase15m{outcome!~"succeeded|snoozed|cancelled|released"})
            / sum by (type) (backwave:attempts:increase15m) > 0.5
          and sum by (type) (backwave:attempts:increase15m{outcome!~"succeeded|snoozed|cancelled|released"}) >= 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.type }} attempts are failing."
          remedy: "Open the Failures page in the admin."
      - alert: BackwaveMetricsMissing
        expr: absent(backwave_jobs)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus is receiving no metrics from Backwave."
          remedy: "Check the target in Prometheus, and the database."
