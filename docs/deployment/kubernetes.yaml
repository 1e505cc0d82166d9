# Pods that run jobs. Change the names to yours.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-pumps
spec:
  selector:
    matchLabels: {app: shop-pumps}
  template:
    metadata:
      labels: {app: shop-pumps}
    spec:
      # More than SHUTDOWN_TIMEOUT, which is 30 s.
      terminationGracePeriodSeconds: 40
      # Keeps runpumps from being process 1, which would miss a SIGTERM while Django starts. The pod's
      # own process 1 then cleans up after programs that jobs leave behind.
      shareProcessNamespace: true
      containers:
        - name: pumps
          image: registry.example.com/shop:1.0
          command: [python, manage.py, runpumps, --http-bind, "0.0.0.0:9100"]
          envFrom:
            - secretRef: {name: shop}
          ports:
            - {name: probes, containerPort: 9100}
          startupProbe:
            httpGet: {path: /livez, port: probes}
            failureThreshold: 30
            # Jobs that compute can delay an answer by more than the default of 1 s.
            timeoutSeconds: 10
          livenessProbe:
            httpGet: {path: /livez, port: probes}
            timeoutSeconds: 10
          readinessProbe:
            httpGet: {path: /readyz, port: probes}
            timeoutSeconds: 10
---
# With KEDA: as many pods as the jobs need. Let Prometheus read the metrics from your site.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: shop-pumps
spec:
  scaleTargetRef: {name: shop-pumps}
  # Schedules need a running pump.
  minReplicaCount: 1
  maxReplicaCount: 10
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring:9090
        query: max(backwave_slots_wanted{group="default"})
        # By default, a missing metric counts as 0 and scales the pods down. This keeps them.
        ignoreNullValues: "false"
        # The slots of one pod: POOL_SIZE × PUMPS.
        threshold: "20"
