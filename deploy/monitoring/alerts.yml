# Alerts for Prometheus. Each links to its section of docs/operators/runbooks.md.
#
# The control plane detects most problems itself, so a few alerts cover nearly everything. The `kind` label
# identifies the problem. Run `bulkhead health` to see the affected component and the suggested fix.
#
# A counter does not exist before its first event, so `increase` misses that event. `unless … offset` catches it.
groups:
  - name: bulkhead
    rules:
      - alert: BulkheadOutage
        expr: max by (kind) (bulkhead_health_problems{severity="outage"}) > 0
        labels: { severity: page }
        annotations:
          summary: "Tenant requests are failing: {{ $labels.kind }}"
          runbook: "docs/operators/runbooks.md#{{ $labels.kind }}"

      - alert: BulkheadProblem
        expr: max by (kind) (bulkhead_health_problems{severity="warning", kind!~"copies-missing|disk-slow|node-waits"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A problem needs attention: {{ $labels.kind }}"
          runbook: "docs/operators/runbooks.md#{{ $labels.kind }}"

      # These problems usually resolve without intervention.
      - alert: BulkheadProblemLasts
        expr: max by (kind) (bulkhead_health_problems{severity="warning", kind=~"copies-missing|disk-slow|node-waits"}) > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "A normally temporary problem has lasted over an hour: {{ $labels.kind }}"
          runbook: "docs/operators/runbooks.md#{{ $labels.kind }}"

      - alert: BulkheadUnwatched
        expr: absent(bulkhead_health_problems)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "Prometheus cannot scrape the control plane, so health alerts cannot fire"
          runbook: "docs/operators/runbooks.md#unwatched"

      - alert: BulkheadInternalErrors
        expr: |
          sum by (cell) (
            (bulkhead_s3_requests_total{status=~"500|502|504"} unless bulkhead_s3_requests_total offset 5m)
            or increase(bulkhead_s3_requests_total{status=~"500|502|504"}[5m])
          ) > 10
        labels: { severity: page }
        annotations:
          summary: "Cell {{ $labels.cell }} is returning internal errors"
          runbook: "docs/operators/runbooks.md#internal-errors"

      - alert: BulkheadRequestsQuarantined
        expr: max by (cell) (bulkhead_quarantine_shapes) > 0
        labels: { severity: ticket }
        annotations:
          summary: "Cell {{ $labels.cell }} has quarantined requests that crashed its nodes"
          runbook: "docs/operators/runbooks.md#requests-quarantined"

      # One failed disk raises BulkheadProblem.
      - alert: BulkheadDisksOut
        expr: count by (cell) (count by (cell, node) (bulkhead_disk_in_service == 0)) > 1
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "Several nodes of cell {{ $labels.cell }} have disks out of service"
          runbook: "docs/operators/runbooks.md#disk-failed"

      - alert: BulkheadChunksDamaged
        expr: |
          sum by (cell, node) (
            (bulkhead_chunk_damaged_total unless bulkhead_chunk_damaged_total offset 1h)
            or increase(bulkhead_chunk_damaged_total[1h])
          ) > 0
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.cell }}-{{ $labels.node }} read damaged chunks"
          runbook: "docs/operators/runbooks.md#chunks-damaged"

      - alert: BulkheadShardsInvalid
        expr: |
          sum by (cell) (
            (bulkhead_chunk_shards_invalid_total unless bulkhead_chunk_shards_invalid_total offset 1h)
            or increase(bulkhead_chunk_shards_invalid_total[1h])
          ) > 0
        labels: { severity: ticket }
        annotations:
          summary: "Cell {{ $labels.cell }} rejected invalid shards"
          runbook: "docs/operators/runbooks.md#chunks-damaged"

      # Every node reports the whole cell. The minimum ignores a node whose index is behind.
      - alert: BulkheadCodingBehind
        expr: min by (cell) (bulkhead_coding_overdue_seconds) > 6 * 3600
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Erasure coding in cell {{ $labels.cell }} is more than six hours behind"
          runbook: "docs/operators/runbooks.md#coding-behind"

  # Error budget burn rates, measured by probes. At a rate of 1, a budget lasts exactly 28 days. `outcome` is `failed` or `slow`.
  - name: bulkhead-budgets
    rules:
      - record: bulkhead:burn_rate:5m
        expr: |
          sum by (cell, outcome) (rate(bulkhead_probe_requests_total[5m]))
          / on (cell) group_left sum by (cell) (rate(bulkhead_probe_requests_total[5m]))
          / max by (cell, outcome) (bulkhead_slo_allowed_ratio)
      - record: bulkhead:burn_rate:30m
        expr: |
          sum by (cell, outcome) (rate(bulkhead_probe_requests_total[30m]))
          / on (cell) group_left sum by (cell) (rate(bulkhead_probe_requests_total[30m]))
          / max by (cell, outcome) (bulkhead_slo_allowed_ratio)
      - record: bulkhead:burn_rate:1h
        expr: |
          sum by (cell, outcome) (rate(bulkhead_probe_requests_total[1h]))
          / on (cell) group_left sum by (cell) (rate(bulkhead_probe_requests_total[1h]))
          / max by (cell, outcome) (bulkhead_slo_allowed_ratio)
      - record: bulkhead:burn_rate:6h
        expr: |
          sum by (cell, outcome) (rate(bulkhead_probe_requests_total[6h]))
          / on (cell) group_left sum by (cell) (rate(bulkhead_probe_requests_total[6h]))
          / max by (cell, outcome) (bulkhead_slo_allowed_ratio)
      - record: bulkhead:burn_rate:3d
        expr: |
          sum by (cell, outcome) (rate(bulkhead_probe_requests_total[3d]))
          / on (cell) group_left sum by (cell) (rate(bulkhead_probe_requests_total[3d]))
          / max by (cell, outcome) (bulkhead_slo_allowed_ratio)

      # The short window resolves an alert soon after the fault is fixed. A faster alert silences the slower ones.
      - alert: BulkheadBudgetBurnsFast
        expr: bulkhead:burn_rate:1h > 14.4 and bulkhead:burn_rate:5m > 14.4
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "Cell {{ $labels.cell }} will exhaust its error budget for {{ $labels.outcome }} requests within two days"
          runbook: "docs/operators/runbooks.md#budget-burns"

      - alert: BulkheadBudgetBurns
        expr: bulkhead:burn_rate:6h > 6 and bulkhead:burn_rate:30m > 6 unless bulkhead:burn_rate:1h > 14.4
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "Cell {{ $labels.cell }} will exhaust its error budget for {{ $labels.outcome }} requests within five days"
          runbook: "docs/operators/runbooks.md#budget-burns"

      - alert: BulkheadBudgetBurnsSlowly
        expr: bulkhead:burn_rate:3d > 1 and bulkhead:burn_rate:6h > 1 unless bulkhead:burn_rate:6h > 6
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "Cell {{ $labels.cell }} will exhaust its error budget for {{ $labels.outcome }} requests within 28 days"
          runbook: "docs/operators/runbooks.md#budget-burns"
