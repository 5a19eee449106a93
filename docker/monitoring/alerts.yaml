# Alert rules for Prometheus. docs/monitoring.md describes the metrics.
groups:
  - name: cortexdb
    rules:
      - alert: CortexDBProcessDown
        expr: up{job="cortexdb"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot reach {{ $labels.instance }}."
          description: "Restart the process, and read its log."
      - alert: CortexDBShardDown
        expr: min by (shard) (cortexdb_shard_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} has no reachable leader."
          description: "Restart its process or promote a follower. cortex.problems has the statement."
      - alert: CortexDBShardRejectsWrites
        expr: cortexdb_shard_healthy == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} on {{ $labels.instance }} rejects writes."
          description: "Free disk space, or fix the I/O error in its log and restart it."
      - alert: CortexDBPartialCommit
        expr: increase(cortexdb_statement_errors_total{class="CX"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A statement on {{ $labels.instance }} had a partial outcome or another CortexDB error."
          description: "Find the SQLSTATE in the log, and see docs/errors.md."
      - alert: CortexDBInternalErrors
        expr: increase(cortexdb_statement_errors_total{class="XX"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A statement on {{ $labels.instance }} failed with an internal error."
          description: "Read the log of the gateway."
      - alert: CortexDBDiskLow
        expr: cortexdb_shard_disk_free_bytes / cortexdb_shard_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} on {{ $labels.instance }} has under 10 % of free disk space."
          description: "Enlarge the volume, or move data to another shard."
      - alert: CortexDBReplicaDown
        expr: min by (shard, node) (cortexdb_replica_up) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The replica of shard {{ $labels.shard }} on node {{ $labels.node }} is down."
          description: "Restart its process."
      - alert: CortexDBReplicaLag
        expr: max by (shard, node) (cortexdb_replica_lag_seconds) > 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The replica of shard {{ $labels.shard }} on node {{ $labels.node }} lags by over 30 s."
          description: "Check the disk and the network of that node."
      - alert: CortexDBFrequentElections
        expr: max by (shard) (changes(cortexdb_shard_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} keeps changing its leader."
          description: "Check the network, and the commit latency of its replicas."
      - alert: CortexDBConnectionsNearLimit
        expr: sum without (state) (cortexdb_sessions) / cortexdb_connections_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of its connections."
          description: "Use a connection pool, or raise --max-connections."
      - alert: CortexDBMemoryNearLimit
        expr: process_resident_memory_bytes / cortexdb_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of its memory limit."
          description: "Raise --memory, or lower cortex.query_memory."
      - alert: CortexDBOldSnapshot
        expr: cortexdb_shard_oldest_snapshot_seconds > 1800
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A read on shard {{ $labels.shard }} has been open for over 30 minutes."
          description: "Find its session in cortex.activity, and end it."
      - alert: CortexDBBackupStale
        expr: abs(time() - max by (hold) (cortexdb_restorable_time_seconds{hold!=""})) > 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.hold }} cannot restore the last hour."
          description: "Check that cortexdb backup runs, and read its errors."
