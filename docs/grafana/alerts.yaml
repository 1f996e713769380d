# Grafana reads this file from provisioning/alerting. The data source with the uid "prometheus" has to
# scrape /metrics of every member. Each rule fires while its expression is above 0.
apiVersion: 1
groups:
  - orgId: 1
    name: dmt
    folder: dmt
    interval: 1m
    rules:
      - uid: dmt-alarm
        title: A dmt cluster has an active alarm
        condition: B
        for: 1m
        noDataState: NoData
        execErrState: Error
        annotations:
          summary: "{{ .Labels.alarm }}: see docs/operating.md for the remedy."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: max by (alarm) (dmt_alarm)
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-loss
        title: A dmt cluster keeps losing values of its senders
        condition: B
        for: 10m
        noDataState: OK
        execErrState: Error
        annotations:
          summary: "Run dmt senders for the metrics, the reasons and the remedies."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: max(dmt_senders_continuing_loss)
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-repair
        title: A dmt member has repaired a damaged state file
        condition: B
        for: 1m
        noDataState: OK
        execErrState: Error
        annotations:
          summary: "{{ .Labels.instance }} had a damaged file: check its disk and memory."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: increase(dmt_store_repairs_total[1h])
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-leader
        title: A dmt member has no leader
        condition: B
        for: 1m
        noDataState: NoData
        execErrState: Error
        annotations:
          summary: "{{ .Labels.instance }} has no leader: a majority of the members must be running."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: 1 - min by (instance) (dmt_raft_leader_known)
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-failures
        title: A dmt cluster cannot lose another member
        condition: B
        for: 10m
        noDataState: NoData
        execErrState: Error
        annotations:
          summary: "One more failure stops the cluster: start or replace the members that are down."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: max(dmt_raft_failures_tolerated) < bool 1
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-elections
        title: A dmt cluster has frequent elections
        condition: B
        for: 5m
        noDataState: NoData
        execErrState: Error
        annotations:
          summary: "Check the members' disks, network and CPU."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: max(increase(dmt_raft_elections_total[10m])) > bool 5
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-disk
        title: A dmt member is low on disk space
        condition: B
        for: 5m
        noDataState: NoData
        execErrState: Error
        annotations:
          summary: "{{ .Labels.instance }} has less than 5 GB left."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: min by (instance) (dmt_disk_free_bytes) < bool 5e9
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-disk-forecast
        title: The disk of a dmt member will be full within a week
        condition: B
        for: 1h
        noDataState: OK
        execErrState: Error
        annotations:
          summary: "{{ .Labels.instance }} will reject writes within 7 days. Run dmt usage to see which names grow."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              expr: min by (instance) (dmt_disk_until_full_seconds) < bool 7 * 86400
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
      - uid: dmt-refused-writes
        title: dmt rejects writes
        condition: B
        for: 10m
        noDataState: OK
        execErrState: Error
        annotations:
          summary: "{{ .Labels.protocol }} writes are rejected with reason {{ .Labels.reason }}. The member's log names a sender."
        data:
          - refId: A
            datasourceUid: prometheus
            relativeTimeRange: {from: 600, to: 0}
            model:
              refId: A
              instant: true
              # Healthy senders export summaries and counters, which hold no values that dmt could count.
              expr: sum by (protocol, reason) (rate(dmt_refusals_total{kind="write",reason!="summary",reason!="running_total"}[5m]))
          - refId: B
            datasourceUid: __expr__
            model:
              refId: B
              type: threshold
              expression: A
              conditions:
                - evaluator: {type: gt, params: [0]}
