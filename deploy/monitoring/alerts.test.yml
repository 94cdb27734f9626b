# Run by `promtool test rules`: every alert fires when it should, and not earlier.
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: disks out of service
    interval: 30s
    input_series:
      - { series: 'bulkhead_disk_in_service{cell="c1", node="1", disk="/a"}', values: 0x100 }
      - { series: 'bulkhead_disk_in_service{cell="c1", node="1", disk="/b"}', values: 0x100 }
      - { series: 'bulkhead_disk_in_service{cell="c1", node="2", disk="/a"}', values: 1x40 0x60 }
    alert_rule_test:
      - { eval_time: 30m, alertname: BulkheadDisksOut, exp_alerts: [] }
      - eval_time: 40m
        alertname: BulkheadDisksOut
        exp_alerts:
          - exp_labels: { cell: c1, severity: page }
            exp_annotations:
              summary: Several nodes of cell c1 have disks out of service
              runbook: docs/operators/runbooks.md#disk-failed

  - name: erasure coding
    interval: 1m
    input_series:
      - { series: 'bulkhead_coding_overdue_seconds{cell="c1", node="1"}', values: 21000+60x40 }
      - { series: 'bulkhead_coding_overdue_seconds{cell="c2", node="1"}', values: 21000+60x40 }
      - { series: 'bulkhead_coding_overdue_seconds{cell="c2", node="2"}', values: 0x40 }
      - { series: 'bulkhead_chunk_shards_invalid_total{cell="c1", node="1"}', values: _x25 1x15 }
    alert_rule_test:
      - { eval_time: 20m, alertname: BulkheadCodingBehind, exp_alerts: [] }
      - { eval_time: 20m, alertname: BulkheadShardsInvalid, exp_alerts: [] }
      - eval_time: 30m
        alertname: BulkheadCodingBehind
        exp_alerts:
          - exp_labels: { cell: c1, severity: ticket }
            exp_annotations:
              summary: Erasure coding in cell c1 is more than six hours behind
              runbook: docs/operators/runbooks.md#coding-behind
      - eval_time: 30m
        alertname: BulkheadShardsInvalid
        exp_alerts:
          - exp_labels: { cell: c1, severity: ticket }
            exp_annotations:
              summary: Cell c1 rejected invalid shards
              runbook: docs/operators/runbooks.md#chunks-damaged

  - name: problems of the control plane's list
    interval: 30s
    input_series:
      - series: 'bulkhead_health_problems{kind="router-down", severity="outage", node="1"}'
        values: 0 0 1x20 0x10
      - series: 'bulkhead_health_problems{kind="node-down", severity="warning", node="1"}'
        values: 0 0 2x20 0x10
      - series: 'bulkhead_health_problems{kind="copies-missing", severity="warning", node="1"}'
        values: 5x200
    alert_rule_test:
      - { eval_time: 30s, alertname: BulkheadOutage, exp_alerts: [] }
      - eval_time: 1m
        alertname: BulkheadOutage
        exp_alerts:
          - exp_labels: { kind: router-down, severity: page }
            exp_annotations:
              summary: "Tenant requests are failing: router-down"
              runbook: docs/operators/runbooks.md#router-down
      - { eval_time: 12m, alertname: BulkheadOutage, exp_alerts: [] }
      - { eval_time: 5m, alertname: BulkheadProblem, exp_alerts: [] }
      - eval_time: 7m
        alertname: BulkheadProblem
        exp_alerts:
          - exp_labels: { kind: node-down, severity: ticket }
            exp_annotations:
              summary: "A problem needs attention: node-down"
              runbook: docs/operators/runbooks.md#node-down
      - { eval_time: 12m, alertname: BulkheadProblem, exp_alerts: [] }
      - { eval_time: 59m, alertname: BulkheadProblemLasts, exp_alerts: [] }
      - eval_time: 61m
        alertname: BulkheadProblemLasts
        exp_alerts:
          - exp_labels: { kind: copies-missing, severity: ticket }
            exp_annotations:
              summary: "A normally temporary problem has lasted over an hour: copies-missing"
              runbook: docs/operators/runbooks.md#copies-missing
      - { eval_time: 61m, alertname: BulkheadUnwatched, exp_alerts: [] }

  - name: a control plane that is gone
    interval: 30s
    input_series:
      - series: 'bulkhead_health_problems{kind="node-down", severity="warning", node="1"}'
        values: 0 0 stale
    alert_rule_test:
      - { eval_time: 2m, alertname: BulkheadUnwatched, exp_alerts: [] }
      - eval_time: 4m
        alertname: BulkheadUnwatched
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: "Prometheus cannot scrape the control plane, so health alerts cannot fire"
              runbook: docs/operators/runbooks.md#unwatched

  - name: what cells count
    interval: 30s
    input_series:
      - series: 'bulkhead_s3_requests_total{cell="c1", node="1", operation="GetObject", status="500"}'
        values: _x21 12x20
      - series: 'bulkhead_s3_requests_total{cell="c1", node="1", operation="GetObject", status="503"}'
        values: 0+900x60
      - series: 'bulkhead_quarantine_shapes{cell="c1", node="1"}'
        values: 0x20 1x20
      - series: 'bulkhead_chunk_damaged_total{cell="c1", node="2"}'
        values: _x21 1x20
    alert_rule_test:
      - { eval_time: 10m, alertname: BulkheadInternalErrors, exp_alerts: [] }
      - { eval_time: 10m, alertname: BulkheadRequestsQuarantined, exp_alerts: [] }
      - { eval_time: 10m, alertname: BulkheadChunksDamaged, exp_alerts: [] }
      - eval_time: 14m
        alertname: BulkheadInternalErrors
        exp_alerts:
          - exp_labels: { cell: c1, severity: page }
            exp_annotations:
              summary: Cell c1 is returning internal errors
              runbook: docs/operators/runbooks.md#internal-errors
      - eval_time: 14m
        alertname: BulkheadRequestsQuarantined
        exp_alerts:
          - exp_labels: { cell: c1, severity: ticket }
            exp_annotations:
              summary: Cell c1 has quarantined requests that crashed its nodes
              runbook: docs/operators/runbooks.md#requests-quarantined
      - eval_time: 14m
        alertname: BulkheadChunksDamaged
        exp_alerts:
          - exp_labels: { cell: c1, node: "2", severity: ticket }
            exp_annotations:
              summary: Node c1-2 read damaged chunks
              runbook: docs/operators/runbooks.md#chunks-damaged

  - name: burn rates of 15, 7, 1.5 and 0.9 for two hours
    interval: 1m
    input_series:
      - { series: 'bulkhead_probe_requests_total{cell="c1", outcome="good"}', values: 0+9850x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c1", outcome="failed"}', values: 0+150x120 18000x60 }
      - { series: 'bulkhead_slo_allowed_ratio{cell="c1", outcome="failed"}', values: 0.001x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c2", outcome="good"}', values: 0+9930x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c2", outcome="failed"}', values: 0+70x120 8400x60 }
      - { series: 'bulkhead_slo_allowed_ratio{cell="c2", outcome="failed"}', values: 0.001x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c3", outcome="good"}', values: 0+9985x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c3", outcome="failed"}', values: 0+15x120 1800x60 }
      - { series: 'bulkhead_slo_allowed_ratio{cell="c3", outcome="failed"}', values: 0.001x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c4", outcome="good"}', values: 0+9991x180 }
      - { series: 'bulkhead_probe_requests_total{cell="c4", outcome="failed"}', values: 0+9x120 1080x60 }
      - { series: 'bulkhead_slo_allowed_ratio{cell="c4", outcome="failed"}', values: 0.001x180 }
    alert_rule_test:
      - eval_time: 2h
        alertname: BulkheadBudgetBurnsFast
        exp_alerts:
          - exp_labels: { cell: c1, outcome: failed, severity: page }
            exp_annotations:
              summary: Cell c1 will exhaust its error budget for failed requests within two days
              runbook: docs/operators/runbooks.md#budget-burns
      - { eval_time: 126m, alertname: BulkheadBudgetBurnsFast, exp_alerts: [] }
      - eval_time: 2h
        alertname: BulkheadBudgetBurns
        exp_alerts:
          - exp_labels: { cell: c2, outcome: failed, severity: page }
            exp_annotations:
              summary: Cell c2 will exhaust its error budget for failed requests within five days
              runbook: docs/operators/runbooks.md#budget-burns
      - { eval_time: 155m, alertname: BulkheadBudgetBurns, exp_alerts: [] }
      - eval_time: 2h
        alertname: BulkheadBudgetBurnsSlowly
        exp_alerts:
          - exp_labels: { cell: c3, outcome: failed, severity: ticket }
            exp_annotations:
              summary: Cell c3 will exhaust its error budget for failed requests within 28 days
              runbook: docs/operators/runbooks.md#budget-burns
      - { eval_time: 30m, alertname: BulkheadBudgetBurnsSlowly, exp_alerts: [] }
