# Prometheus alert rules for Postroom. `runbook` names a section of the manual.
#
# Every process reports the same gauges, so they are combined with max; counters are summed.
# Alerts fire per `outbox`. Named outboxes have that label; give it to the targets of the others.
# With many outboxes, add `--outbox NAME` to an alert's command.
groups:
  - name: postroom
    rules:
      - alert: PostroomDeadLetters
        expr: max by (outbox, route, consumer, broker) (postroom_dead_letters) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Dead letters of {{ $labels.route }}{{ $labels.consumer }}: {{ $value }}"
          command: postroom dead groups
          runbook: guides/runbook.md#postroomdeadletters

      - alert: PostroomMessageTooOld
        expr: max by (outbox, route) (postroom_outbox_oldest_age_seconds) > 300
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A message of route {{ $labels.route }} has waited for {{ $value | humanizeDuration }}"
          command: postroom status
          runbook: guides/runbook.md#postroommessagetooold

      - alert: PostroomNoRelay
        expr: |
          max by (outbox, route) (postroom_relays) == 0
          and max by (outbox, route) (postroom_outbox_oldest_age_seconds) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Route {{ $labels.route }} has due messages and no live relay"
          command: postroom status
          runbook: guides/runbook.md#postroomnorelay

      - alert: PostroomBrokerDown
        expr: |
          max by (outbox, route) (postroom_route_paused) > 0
          or max by (outbox, broker) (postroom_broker_up) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ if $labels.route }}The broker of route {{ $labels.route }}{{ else }}Broker {{ $labels.broker }}{{ end }} cannot be used"
          command: postroom status
          runbook: guides/runbook.md#postroombrokerdown

      - alert: PostroomConnectorDown
        expr: max by (outbox) (postroom_connector_up) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Debezium does not publish the external routes
          command: postroom doctor
          runbook: guides/runbook.md#postroomconnectordown

      - alert: PostroomConsumerBehind
        # Kafka and RabbitMQ report no age, so a lag that does not shrink stands for one.
        expr: |
          max by (outbox, consumer) (postroom_inbox_oldest_age_seconds) > 900
          or max by (outbox, consumer) (postroom_consumer_lag_seconds) > 900
          or (
            max by (outbox, consumer) (postroom_consumer_lag_messages) > 0
            and max by (outbox, consumer) (postroom_consumer_lag_messages offset 15m) > 0
            and max by (outbox, consumer) (min_over_time(postroom_consumer_lag_messages[15m]))
              >= max by (outbox, consumer) (postroom_consumer_lag_messages offset 15m)
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Consumer {{ $labels.consumer }} has been behind for over 15 minutes"
          command: postroom status
          runbook: guides/runbook.md#postroomconsumerbehind

      - alert: PostroomNotMonitored
        expr: |
          max by (outbox, consumer) (postroom_database_up) == 0
          or absent(postroom_database_up)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No process can read the {{ with $labels.consumer }}database of {{ . }}{{ else }}outbox{{ end }}, so other alerts cannot fire"
          command: postroom doctor
          runbook: guides/runbook.md#postroomnotmonitored

  # The objective: 99% of messages are sent within 5 seconds, over 30 days.
  # To change it, replace the bucket 5 and the error budget 0.01.
  - name: postroom-latency
    rules:
      - record: route:postroom_sent_late:ratio_rate5m
        expr: |
          1 - sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_bucket{le=~"5|5[.]0"}[5m]))
            / sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_count[5m]))
      - record: route:postroom_sent_late:ratio_rate30m
        expr: |
          1 - sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_bucket{le=~"5|5[.]0"}[30m]))
            / sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_count[30m]))
      - record: route:postroom_sent_late:ratio_rate1h
        expr: |
          1 - sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_bucket{le=~"5|5[.]0"}[1h]))
            / sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_count[1h]))
      - record: route:postroom_sent_late:ratio_rate6h
        expr: |
          1 - sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_bucket{le=~"5|5[.]0"}[6h]))
            / sum by (outbox, route) (rate(postroom_commit_to_sent_seconds_count[6h]))

      - alert: PostroomLatencyFastBurn
        expr: |
          route:postroom_sent_late:ratio_rate1h > 14.4 * 0.01
          and route:postroom_sent_late:ratio_rate5m > 14.4 * 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Route {{ $labels.route }} sent {{ $value | humanizePercentage }} of its messages late in the last hour"
          command: postroom status --watch
          runbook: guides/runbook.md#postroomlatencyfastburn

      - alert: PostroomLatencySlowBurn
        expr: |
          route:postroom_sent_late:ratio_rate6h > 6 * 0.01
          and route:postroom_sent_late:ratio_rate30m > 6 * 0.01
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Route {{ $labels.route }} sent {{ $value | humanizePercentage }} of its messages late in the last 6 hours"
          command: postroom status --watch
          runbook: guides/runbook.md#postroomlatencyslowburn
