# Prometheus alert rules. List this file under rule_files, and scrape each admin listener in a job named "wayside". A
# critical alert means that messages are being lost or refused. A warning means that this can happen without action.
groups:
  - name: wayside
    rules:
      - alert: WaysideDown
        expr: up{job="wayside"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: The broker, the gateway or the link is down. If it is the link, the gateway keeps storing messages.
      - alert: WaysideRefusesPublishers
        expr: wayside_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses publishes"
          description: The quota or disk is full, or the storage device is failing. Run wayside status.
      - alert: WaysideDegraded
        # An offline cloud and silent sensors have their own alerts below.
        expr: wayside_health_problem{severity=~"warning|error", code!~"uplink_offline|sensors_silent"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is degraded: {{ $labels.code }}"
          description: wayside status gives the details, and wayside status acknowledge clears past incidents.
      - alert: WaysideSensorsSilent
        expr: wayside_sensors_silent > 0
        labels: {severity: warning}
        annotations:
          summary: "Expected sensors of {{ $labels.instance }} are silent: {{ $value }}"
          description: wayside status names them. Check their power and network, or use wayside topics forget for a retired one.
      - alert: WaysideQuotaNearlyUsed
        expr: wayside_store_live_bytes / wayside_store_quota_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of storage.quota"
          description: wayside subscriptions list shows the lagging subscription. Restore its consumer or the link, or raise the quota.
      - alert: WaysideBufferFullSoon
        expr: wayside_buffer_full_seconds < 6 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The buffer of {{ $labels.instance }} {{ if $value }}will be full in {{ $value | humanizeDuration }}{{ else }}is full{{ end }}"
          description: wayside status names the limit. Restore the link or the lagging consumer, or make more room.
      - alert: WaysideDiskSmallerThanQuota
        expr: wayside_disk_free_bytes + wayside_store_file_bytes < wayside_store_quota_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full before storage.quota is used"
          description: Free disk space, or the gateway can buffer less data than planned.
      - alert: WaysideDataAtRisk
        expr: wayside_disk_warnings > 0 or wayside_store_recovery_notes > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data directory of {{ $labels.instance }} is misplaced or was damaged"
          description: Run wayside status for details.
      - alert: WaysideFlashWear
        expr: wayside_disk_flash_tbw_bytes / rate(wayside_disk_written_bytes_total[1d]) < 2 * 365 * 86400
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The SD card of {{ $labels.instance }} will last {{ $value | humanizeDuration }} at this write rate"
          description: Set storage.commit_delay, reduce other programs' writes, or set storage.flash_tbw to the card's rating.
      - alert: WaysideUplinkDown
        expr: max by (instance) (max_over_time(pulsar_replication_disconnected_count[5m])) > 0 and sum by (instance) (rate(wayside_uplink_sent_total[5m])) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not forwarding to the cloud"
          description: The backlog is growing on disk. Test the connection with wayside doctor.
      - alert: WaysideUplinkRefused
        expr: max by (instance) (max_over_time(wayside_uplink_state{state="refused"}[5m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cloud refuses {{ $labels.instance }}"
          description: Retries will not fix this. wayside status names the invalid credentials, or the missing permission or namespace.
      - alert: WaysideDataCapNearlyUsed
        expr: wayside_uplink_data_cap_spent_bytes / (wayside_uplink_data_cap_bytes > 0) > 0.9
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its monthly data cap"
          description: At the cap, forwarding stops until the next month. Raise uplink.data_cap.monthly, or compress the routes.
      - alert: WaysideDataCapWillBeReached
        expr: wayside_uplink_data_cap_forecast_bytes / (wayside_uplink_data_cap_bytes > 0) > 0.99
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is on course for {{ $value | humanizePercentage }} of its monthly data cap"
          description: wayside status gives the date on which forwarding would stop. Raise uplink.data_cap.monthly, or compress the routes.
      - alert: WaysideMessagesDeadLettered
        expr: sum by (instance) (increase(wayside_uplink_dead_letters_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dead-lettered messages"
          description: wayside uplink dlq list shows the reasons.
      - alert: WaysideMessagesLost
        # The second term catches the first loss, which creates the series, and losses during a gap in the scrapes.
        expr: >
          increase(wayside_uplink_missing_total[1h]) > 0
          or (wayside_uplink_missing_total > 0 unless wayside_uplink_missing_total == last_over_time(wayside_uplink_missing_total[7d] offset 1h))
        labels: {severity: critical}
        annotations:
          summary: "Messages of {{ $labels.instance }} will never reach the cloud: {{ $labels.reason }}"
          description: The gap records in the cloud topic wayside.gaps identify the messages.
      - alert: WaysideMQTTMessagesLost
        expr: sum by (instance, reason) (increase(wayside_mqtt_dropped_total{reason=~"not_stored|queue_full|damaged"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has dropped MQTT messages: {{ $labels.reason }}"
          description: wayside status gives the cause, and wayside mqtt sessions shows the affected subscribers.
      - alert: WaysideMQTTQueueQuotaNearlyUsed
        expr: wayside_mqtt_queued_bytes / wayside_mqtt_queue_quota_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of mqtt.queue_quota"
          description: wayside mqtt sessions shows the largest queues. Reconnect their clients, delete the sessions, or raise the quota.
      - alert: WaysideMQTTRetainedQuotaNearlyUsed
        expr: wayside_mqtt_retained_bytes / wayside_mqtt_retained_quota_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of mqtt.retained_quota"
          description: At the quota, messages on new topics are not retained. Clear unused retained messages, or raise the quota.
      - alert: WaysideMQTTClientIDConflict
        expr: increase(wayside_mqtt_takeovers_total[10m]) > 20 and increase(wayside_mqtt_takeovers_total[10m]) > 2 * wayside_mqtt_connections
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "MQTT clients of {{ $labels.instance }} keep disconnecting each other"
          description: Two clients probably share a client ID. The log names the ID and both addresses.
      - alert: WaysideKafkaRecordsLost
        expr: increase(wayside_kafka_dropped_batches_total[1h]) > 0 or increase(wayside_kafka_expired_records_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost Kafka records"
          description: A batch with acks=0 was refused, or a group expired with unread records. wayside status gives the cause.
      - alert: WaysideRuleBlocked
        expr: wayside_rule_blocked == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Rule {{ $labels.rule }} of {{ $labels.instance }} is not processing messages"
          description: wayside rules list gives the reason. The backlog waits in the rule's source.
      - alert: WaysideRuleRejectsMessages
        expr: wayside_rule_rejecting == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Rule {{ $labels.rule }} of {{ $labels.instance }} keeps rejecting its input"
          description: wayside rules list gives the last reason. The messages are in the rule's error topic.
      - alert: WaysideClockWrong
        expr: wayside_clock_trusted == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has an untrusted clock"
          description: Forwarding stops while the clock is known to be wrong. Give the gateway access to a time server.
      - alert: WaysideCertificateExpiring
        expr: wayside_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace tls.cert_file and tls.key_file in place; no restart is needed.
