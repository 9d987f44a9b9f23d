# Alert rules for Prometheus: name this file under rule_files, and scrape each device's admin listener in a job "wayside".
# What is critical loses or refuses messages now; a warning will if nobody sees to it.
groups:
  - name: wayside
    rules:
      - alert: WaysideDown
        expr: up{job="wayside"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: The broker, the device or the link is down. If it is the link, messages wait on the device.
      - alert: WaysideRefusesPublishers
        expr: wayside_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is full, or its disk fails"
          description: wayside status gives the reason.
      - alert: WaysideDegraded
        # An offline cloud has its own alert below.
        expr: wayside_health_problem{severity=~"warning|error", code!="uplink_offline"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is degraded: {{ $labels.code }}"
          description: wayside status gives the details, and wayside status acknowledge clears past incidents.
      - alert: WaysideQuotaNearlyUsed
        expr: wayside_store_live_bytes / wayside_store_quota_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of storage.quota"
          description: wayside top shows which subscription lies behind. Bring it or the link back, or raise the quota.
      - alert: WaysideDiskSmallerThanQuota
        expr: wayside_disk_free_bytes + wayside_store_file_bytes < wayside_store_quota_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full before storage.quota is used"
          description: Make room on it, or an outage is bridged for less long than planned.
      - alert: WaysideDataAtRisk
        expr: wayside_disk_warnings > 0 or wayside_store_recovery_notes > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data directory of {{ $labels.instance }} is in the wrong place, or was damaged"
          description: wayside status says what it is.
      - alert: WaysideCardWearsOut
        expr: wayside_disk_flash_tbw_bytes / rate(wayside_disk_written_bytes_total[1d]) < 2 * 365 * 86400
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "At this pace a card lasts {{ $value | humanizeDuration }} in {{ $labels.instance }}"
          description: Set storage.commit_delay, find what else writes, or state the card's own storage.flash_tbw.
      - alert: WaysideUplinkDown
        expr: max by (instance) (max_over_time(pulsar_replication_disconnected_count[5m])) > 0 and sum by (instance) (rate(wayside_uplink_sent_total[5m])) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets nothing to the cloud"
          description: Messages wait on its disk. wayside doctor checks the whole way.
      - alert: WaysideUplinkRefused
        expr: max by (instance) (max_over_time(wayside_uplink_state{state="refused"}[5m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cloud refuses {{ $labels.instance }}"
          description: That does not pass by itself. wayside status names the credentials, right or namespace that is missing.
      - alert: WaysideDataCapNearlyUsed
        expr: wayside_uplink_data_cap_spent_bytes / (wayside_uplink_data_cap_bytes > 0) > 0.9
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of this month's data"
          description: At its end all waits for the next month. Raise uplink.data_cap.monthly, or compress the routes.
      - alert: WaysideMessagesDeadLettered
        expr: sum by (instance) (increase(wayside_uplink_dead_letters_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The cloud does not take some messages of {{ $labels.instance }}"
          description: wayside uplink dlq list says why.
      - alert: WaysideMessagesLost
        # The second half is for the first loss, with which the series begins, and for those of a time without scrapes.
        expr: >
          increase(wayside_uplink_missing_total[1h]) > 0
          or (wayside_uplink_missing_total > 0 unless wayside_uplink_missing_total == last_over_time(wayside_uplink_missing_total[7d] offset 1h))
        labels: {severity: critical}
        annotations:
          summary: "Messages of {{ $labels.instance }} will never reach the cloud: {{ $labels.reason }}"
          description: The cloud's topic wayside.gaps tells which.
      - alert: WaysideClockWrong
        expr: wayside_clock_trusted == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not believe its clock"
          description: While it is certainly wrong nothing goes to the cloud. Let the device reach a time server.
      - alert: WaysideCertificateEnds
        expr: wayside_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: Replace tls.cert_file and tls.key_file in place; no restart is needed.
