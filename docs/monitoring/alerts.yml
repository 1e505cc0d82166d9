# Alert rules for Prometheus: add this file to rule_files, and change the limits to yours.
groups:
  - name: backwave
    rules:
      - alert: BackwaveUnhealthy
        expr: backwave_alerts{severe="true"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Work is not being done: {{ $labels.code }}."
          remedy: "Run manage.py backwave_status. It names the problem."
      - alert: BackwaveGroupHalted
        expr: backwave_group_health{health="halted"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No pump of group {{ $labels.group }} is running, and nobody stopped them."
          remedy: "Run manage.py backwave_status. It names the problem."
      - alert: BackwaveGroupDegraded
        expr: backwave_group_health{health="degraded"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A pump of group {{ $labels.group }} has halted or has trouble with the database."
          remedy: "Run manage.py backwave_status. It names the problem."
      - alert: BackwaveJobsWait
        expr: backwave_alerts{code="backlog",severe="false"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Jobs have been due for over an hour, and no pause, window or limit holds them back."
          remedy: "Start more pumps. manage.py backwave_status names the queue."
      - alert: BackwaveWorkIsLost
        expr: backwave_alerts{code=~"failing|quarantined|missed"} > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs have ended without success, or a schedule has skipped a run: {{ $labels.code }}."
          remedy: "Requeue or acknowledge them on the admin's first page."
      # increase() cannot see the first value of a counter, so a new counter counts in full.
      - record: backwave:attempts:increase15m
        expr: |
          (backwave_attempts_total unless last_over_time(backwave_attempts_total[1h] offset 15m)
            and on (job) last_over_time(backwave_healthy[1h] offset 15m))
          or increase(backwave_attempts_total[15m])
      - alert: BackwaveAttemptsFail
        expr: |
          sum by (type) (backwave:attempts:increase15m{outcome!~"succeeded|snoozed|cancelled|released"})
            / sum by (type) (backwave:attempts:increase15m) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts of {{ $labels.type }} fail."
          remedy: "Look at the failed jobs in the admin."
      - alert: BackwaveMetricsMissing
        expr: absent(backwave_jobs)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus gets no metrics of Backwave."
          remedy: "Check the target in Prometheus, and the database."
