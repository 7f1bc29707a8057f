# Prometheus alert rules for Postroom. `runbook` names a section of the manual.
#
# Every process reports the same gauges, so they are combined with max; counters are summed.
# `postroom_problems` has a series for each problem of `postroom status`, while that lasts.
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
          summary: >-
            Dead letters of {{ $labels.route }}{{ $labels.consumer }}: {{ $value }}
            {{- with printf "postroom_blocking_dead_letter{outbox=%q,route=%q,consumer=%q}"
            $labels.outbox $labels.route $labels.consumer | query }}.
            {{ first . | label "message_id" }} blocks its key until `postroom dead replay` or
            `postroom dead discard`{{ end }}
          command: postroom dead groups
          runbook: guides/runbook.md#postroomdeadletters

      - alert: PostroomMessageTooOld
        expr: |
          max by (outbox, route) (postroom_outbox_oldest_age_seconds) > 300
          or max by (outbox, route) (postroom_problems{code="message_too_old"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A message of route {{ $labels.route }} has waited for {{ if gt $value 300.0 }}{{ $value | humanizeDuration }}{{ else }}longer than max_age{{ end }}"
          command: postroom status
          runbook: guides/runbook.md#postroommessagetooold

      - alert: PostroomNoRelay
        expr: |
          max by (outbox, route) (postroom_relays) == 0
          and max by (outbox, route) (postroom_outbox_oldest_age_seconds) > 0
          or on (outbox) max by (outbox) (postroom_problems{code="no_relay"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ with $labels.route }}Route {{ . }} has due messages and{{ else }}The outbox or one of its routes has{{ end }} no live relay"
          command: postroom status
          runbook: guides/runbook.md#postroomnorelay

      - alert: PostroomBrokerDown
        expr: |
          max by (outbox, route) (postroom_route_paused) > 0
          or max by (outbox, route) (postroom_problems{code="route_paused"})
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
        # Where no age is known, as on RabbitMQ, a lag that does not shrink stands for one.
        expr: |
          max by (outbox, consumer) (postroom_inbox_oldest_age_seconds) > 900
          or max by (outbox, consumer) (postroom_consumer_lag_seconds) > 900
          or (
            max by (outbox, consumer) (postroom_consumer_lag_messages) > 0
            and max by (outbox, consumer) (postroom_consumer_lag_messages offset 15m) > 0
            and max by (outbox, consumer) (min_over_time(postroom_consumer_lag_messages[15m]))
              >= max by (outbox, consumer) (postroom_consumer_lag_messages offset 15m)
            unless max by (outbox, consumer) (postroom_consumer_lag_seconds)
          )
          or max by (outbox, consumer) (postroom_problems{code="consumer_behind"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Consumer {{ $labels.consumer }} has been behind for too long"
          command: postroom status
          runbook: guides/runbook.md#postroomconsumerbehind

      - alert: PostroomNoWorker
        expr: max by (outbox, consumer) (postroom_problems{code="no_worker"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Consumer {{ $labels.consumer }} has no live worker"
          command: postroom status
          runbook: guides/runbook.md#postroomnoworker

      - alert: PostroomTickLate
        expr: max by (outbox, consumer, task) (postroom_problems{code="tick_late"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A tick of the periodic task {{ $labels.task }} is late"
          command: postroom status
          runbook: guides/runbook.md#postroomticklate

      - alert: PostroomScheduleUnrecorded
        expr: max by (outbox, consumer) (postroom_problems{code="schedule_unrecorded"})
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "Periodic tasks of consumer {{ $labels.consumer }} do not run"
          command: postroom status
          runbook: guides/runbook.md#postroomscheduleunrecorded

      - alert: PostroomHandlerFailing
        # A retry hides the problem while it runs, so gaps of under a minute are ignored.
        expr: max by (outbox, consumer) (max_over_time(postroom_problems{code="handler_failing"}[1m]))
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "A handler or task of consumer {{ $labels.consumer }} keeps failing"
          command: postroom status
          runbook: guides/runbook.md#postroomhandlerfailing

      - alert: PostroomHandlerSlow
        expr: max by (outbox, consumer, task) (postroom_problems{code="handler_slow"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A handler or task of consumer {{ $labels.consumer }} does not finish"
          command: postroom status
          runbook: guides/runbook.md#postroomhandlerslow

      - alert: PostroomConsumerStalled
        expr: max by (outbox, consumer) (max_over_time(postroom_problems{code="consumer_stalled"}[30s]))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Consumer {{ $labels.consumer }} is stalled, although work is due"
          command: postroom status
          runbook: guides/runbook.md#postroomconsumerstalled

      - alert: PostroomConsumerPaused
        expr: max by (outbox, consumer) (max_over_time(postroom_problems{code="consumer_paused"}[1m]))
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "Consumer {{ $labels.consumer }} is paused by an outage"
          command: postroom status
          runbook: guides/runbook.md#postroomconsumerpaused

      - alert: PostroomMessagesRefused
        expr: max by (outbox, route) (max_over_time(postroom_problems{code="messages_refused"}[1m]))
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "The broker refuses messages of route {{ $labels.route }}"
          command: postroom status
          runbook: guides/runbook.md#postroommessagesrefused

      - alert: PostroomNoSubscription
        expr: max by (outbox, consumer) (postroom_problems{code="no_subscription"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.consumer }}Consumer {{ . }} has no queue{{ else }}A topic has messages and no subscriber{{ end }}"
          command: postroom status
          runbook: guides/runbook.md#postroomnosubscription

      - alert: PostroomMissingMessages
        # Needs `postroom monitor --reconcile`.
        expr: max by (outbox, consumer) (postroom_missing_messages) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Sent messages that never took effect in consumer {{ $labels.consumer }}: {{ $value }}"
          command: postroom --app PRODUCER reconcile MODULE:CONSUMER
          runbook: guides/runbook.md#postroommissingmessages

      - alert: PostroomFailover
        expr: max by (outbox, consumer) (postroom_problems{code="server_changed"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The {{ with $labels.consumer }}database of {{ . }}{{ else }}outbox's database{{ end }} had a failover or a restore, and may lack commits"
          command: postroom status
          runbook: guides/runbook.md#postroomfailover

      - alert: PostroomMessagesLost
        expr: max by (outbox, consumer) (postroom_problems{code="messages_lost"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The broker deleted messages before consumer {{ $labels.consumer }} had read them"
          command: postroom status
          runbook: guides/runbook.md#postroommessageslost

      - alert: PostroomPossibleGap
        expr: max by (outbox, consumer) (postroom_problems{code="possible_gap"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "The broker may have deleted messages before consumer {{ $labels.consumer }} had read them"
          command: postroom status
          runbook: guides/runbook.md#postroompossiblegap

      - alert: PostroomDatabaseUnsafe
        expr: max by (outbox, consumer) (postroom_problems{code="database_unsafe"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The {{ with $labels.consumer }}database of {{ . }}{{ else }}outbox's database{{ end }} may reorder or lose messages"
          command: postroom doctor
          runbook: guides/runbook.md#postroomdatabaseunsafe

      - alert: PostroomReplicationLag
        expr: max by (outbox) (postroom_problems{code="replication_lag"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Debezium is over 1 GiB of write-ahead log behind
          command: postroom status
          runbook: guides/runbook.md#postroomreplicationlag

      - alert: PostroomOperatorPaused
        expr: max by (outbox, route, consumer, task) (postroom_problems{code="operator_paused"})
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "An operator's pause of {{ if $labels.task }}periodic task {{ $labels.task }}{{ else if $labels.route }}route {{ $labels.route }}{{ else }}consumer {{ $labels.consumer }}{{ end }} has lasted for over 30 minutes"
          command: postroom status
          runbook: guides/runbook.md#postroomoperatorpaused

      - alert: PostroomPauseIgnored
        expr: max by (outbox, consumer) (postroom_problems{code="pause_ignored"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A process ignores an operator's pause of consumer {{ $labels.consumer }}"
          command: postroom status
          runbook: guides/runbook.md#postroompauseignored

      - alert: PostroomDiscoveryFailed
        expr: max by (outbox) (postroom_problems{code="discovery_failed"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Outboxes cannot be listed, or one has invalid settings
          command: postroom status
          runbook: guides/runbook.md#postroomdiscoveryfailed

      - alert: PostroomOutboxAbandoned
        expr: max by (outbox) (postroom_problems{code="outbox_abandoned"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: An outbox was removed from the list, and has unsent or dead messages
          command: postroom status
          runbook: guides/runbook.md#postroomoutboxabandoned

      - alert: PostroomWorkerRestarts
        # The first line covers `run --workers`, and the second a process that its platform restarts.
        expr: |
          max by (outbox, job, instance) (postroom_problems{code="worker_restarts"})
          or max by (outbox, job, instance) (changes(postroom_process_start_time_seconds[15m])) >= 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} or its workers restarted at least 3 times in 15 minutes"
          runbook: guides/runbook.md#postroomworkerrestarts

      - alert: PostroomProcessDown
        # A target is Postroom's if it has had its metrics; the alert itself remembers that.
        expr: |
          up == 0 and on (job, instance) (
            max_over_time(postroom_database_up[10m]) or ALERTS{alertname="PostroomProcessDown"}
          )
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          command: postroom status
          runbook: guides/runbook.md#postroomprocessdown

      - alert: PostroomNotMonitored
        # The second part finds an outbox whose whole job has left the targets in the last hour.
        expr: |
          max by (outbox, consumer) (postroom_database_up) == 0
          or max by (outbox, consumer) (postroom_problems{code="database_down"})
          or (
            max by (outbox) (
              max_over_time(postroom_database_up[1h])
              unless on (job) postroom_database_up
              unless on (outbox) postroom_database_up
            )
            or on () absent(postroom_database_up)
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No process can use the {{ with $labels.consumer }}database of {{ . }}{{ else }}outbox{{ end }}, so other alerts cannot fire"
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
