# For `promtool test rules`. Each alert has a series that fires it and one that must not.
# test_alerts.py generates a further case for each code of `postroom_problems`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: dead letters are not added up over processes
    interval: 1m
    input_series:
      - {series: 'postroom_dead_letters{instance="a",consumer="billing"}', values: 0 3 3 3 0}
      - {series: 'postroom_dead_letters{instance="b",consumer="billing"}', values: 0 3 3 3 0}
      - {series: 'postroom_dead_letters{instance="a",route="default"}', values: 0x4}
    alert_rule_test:
      - {eval_time: 1m, alertname: PostroomDeadLetters}
      - eval_time: 2m
        alertname: PostroomDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, consumer: billing}
            exp_annotations:
              summary: "Dead letters of billing: 3"
              command: postroom dead groups
              runbook: guides/runbook.md#postroomdeadletters
      - {eval_time: 4m, alertname: PostroomDeadLetters}

  - name: the dead letter that blocks a key is named
    interval: 1m
    input_series:
      - {series: 'postroom_dead_letters{consumer="billing"}', values: 3x3}
      - {series: 'postroom_blocking_dead_letter{consumer="billing",message_id="m-7"}', values: 1x3}
      - {series: 'postroom_blocking_dead_letter{consumer="audit",message_id="m-1"}', values: 1x3}
    alert_rule_test:
      - eval_time: 2m
        alertname: PostroomDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, consumer: billing}
            exp_annotations:
              summary: "Dead letters of billing: 3. m-7 blocks its key until `postroom dead replay` or `postroom dead discard`"
              command: postroom dead groups
              runbook: guides/runbook.md#postroomdeadletters

  - name: a message gets old without a relay, in one of two outboxes
    interval: 1m
    input_series:
      - {series: 'postroom_outbox_oldest_age_seconds{outbox="shop",route="default"}', values: 60+60x9}
      - {series: 'postroom_relays{outbox="shop",route="default"}', values: 0x3 1x5}
      - {series: 'postroom_outbox_oldest_age_seconds{outbox="idle",route="default"}', values: 0x9}
      - {series: 'postroom_relays{outbox="idle",route="default"}', values: 0x9}
    alert_rule_test:
      - eval_time: 1m
        alertname: PostroomNoRelay
        exp_alerts:
          - exp_labels: {severity: critical, outbox: shop, route: default}
            exp_annotations:
              summary: Route default has due messages and no live relay
              command: postroom status
              runbook: guides/runbook.md#postroomnorelay
      - {eval_time: 4m, alertname: PostroomNoRelay}
      - {eval_time: 5m, alertname: PostroomMessageTooOld}
      - eval_time: 6m
        alertname: PostroomMessageTooOld
        exp_alerts:
          - exp_labels: {severity: critical, outbox: shop, route: default}
            exp_annotations:
              summary: A message of route default has waited for 7m 0s
              command: postroom status
              runbook: guides/runbook.md#postroommessagetooold

  - name: a broker is down for all, and another for one process only
    interval: 1m
    input_series:
      - {series: 'postroom_route_paused{route="default"}', values: 1x3 0}
      - {series: 'postroom_broker_up{broker="default"}', values: 0x3 1}
      - {series: 'postroom_broker_up{instance="a",broker="audit"}', values: 0x4}
      - {series: 'postroom_broker_up{instance="b",broker="audit"}', values: 1x4}
    alert_rule_test:
      - {eval_time: 1m, alertname: PostroomBrokerDown}
      - eval_time: 2m
        alertname: PostroomBrokerDown
        exp_alerts:
          - exp_labels: {severity: critical, route: default}
            exp_annotations:
              summary: The broker of route default cannot be used
              command: postroom status
              runbook: guides/runbook.md#postroombrokerdown
          - exp_labels: {severity: critical, broker: default}
            exp_annotations:
              summary: Broker default cannot be used
              command: postroom status
              runbook: guides/runbook.md#postroombrokerdown
      - {eval_time: 4m, alertname: PostroomBrokerDown}

  - name: consumers that are stuck, catching up, or busy
    interval: 1m
    input_series:
      - {series: 'postroom_inbox_oldest_age_seconds{consumer="retrying"}', values: 60+60x30}
      - {series: 'postroom_consumer_lag_seconds{consumer="slow"}', values: 60+60x30}
      - {series: 'postroom_consumer_lag_messages{consumer="stuck"}', values: 5+1x30}
      - {series: 'postroom_consumer_lag_messages{consumer="catching-up"}', values: 9000-100x30}
      - {series: 'postroom_consumer_lag_messages{consumer="busy"}', values: 3x10 0 3x19}
      - {series: 'postroom_consumer_lag_messages{consumer="burst"}', values: 0x10 500x19}
      - {series: 'postroom_consumer_lag_messages{consumer="long-call"}', values: 1x30}
      - {series: 'postroom_consumer_lag_seconds{consumer="long-call"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 19m, alertname: PostroomConsumerBehind}
      - eval_time: 25m
        alertname: PostroomConsumerBehind
        exp_alerts:
          - exp_labels: {severity: warning, consumer: retrying}
            exp_annotations:
              summary: Consumer retrying has been behind for too long
              command: postroom status
              runbook: guides/runbook.md#postroomconsumerbehind
          - exp_labels: {severity: warning, consumer: slow}
            exp_annotations:
              summary: Consumer slow has been behind for too long
              command: postroom status
              runbook: guides/runbook.md#postroomconsumerbehind
          - exp_labels: {severity: warning, consumer: stuck}
            exp_annotations:
              summary: Consumer stuck has been behind for too long
              command: postroom status
              runbook: guides/runbook.md#postroomconsumerbehind

  - name: the database is down, and later nothing is scraped
    interval: 1m
    input_series:
      - {series: 'postroom_database_up{instance="a"}', values: 0x6 1 stale}
      - {series: 'postroom_database_up{instance="b"}', values: 1x3 0x2 1 stale}
    alert_rule_test:
      - {eval_time: 3m, alertname: PostroomNotMonitored}
      - eval_time: 6m
        alertname: PostroomNotMonitored
        exp_alerts: &not_monitored
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No process can use the outbox, so other alerts cannot fire
              command: postroom doctor
              runbook: guides/runbook.md#postroomnotmonitored
      - {eval_time: 7m, alertname: PostroomNotMonitored}
      - {eval_time: 10m, alertname: PostroomNotMonitored, exp_alerts: *not_monitored}

  - name: a connector restarts, and later stays down
    interval: 1m
    input_series:
      - {series: 'postroom_connector_up{outbox="shop"}', values: 1 0 0 1 1 0x10}
    alert_rule_test:
      - {eval_time: 9m, alertname: PostroomConnectorDown}
      - eval_time: 10m
        alertname: PostroomConnectorDown
        exp_alerts:
          - exp_labels: {severity: critical, outbox: shop}
            exp_annotations:
              summary: Debezium does not publish the external routes
              command: postroom doctor
              runbook: guides/runbook.md#postroomconnectordown

  - name: 20%, 10% and 1% are late for an hour; exporters write the bucket as 5 or 5.0
    interval: 1m
    input_series:
      - {series: 'postroom_commit_to_sent_seconds_count{route="fast"}', values: 0+100x100}
      - {series: 'postroom_commit_to_sent_seconds_bucket{route="fast",le="5.0"}', values: 0+80x60 4900+100x39}
      - {series: 'postroom_commit_to_sent_seconds_bucket{route="fast",le="2.5"}', values: 0+80x100}
      - {series: 'postroom_commit_to_sent_seconds_count{route="slow"}', values: 0+100x100}
      - {series: 'postroom_commit_to_sent_seconds_bucket{route="slow",le="5"}', values: 0+90x100}
      - {series: 'postroom_commit_to_sent_seconds_count{route="fine"}', values: 0+100x100}
      - {series: 'postroom_commit_to_sent_seconds_bucket{route="fine",le="5.0"}', values: 0+99x100}
      - {series: 'postroom_commit_to_sent_seconds_count{route="idle"}', values: 0x100}
      - {series: 'postroom_commit_to_sent_seconds_bucket{route="idle",le="5.0"}', values: 0x100}
    alert_rule_test:
      - eval_time: 60m
        alertname: PostroomLatencyFastBurn
        exp_alerts:
          - exp_labels: {severity: critical, route: fast}
            exp_annotations:
              summary: Route fast sent 20% of its messages late in the last hour
              command: postroom status --watch
              runbook: guides/runbook.md#postroomlatencyfastburn
      - {eval_time: 66m, alertname: PostroomLatencyFastBurn}
      - eval_time: 95m
        alertname: PostroomLatencySlowBurn
        exp_alerts:
          - exp_labels: {severity: warning, route: slow}
            exp_annotations:
              summary: Route slow sent 10% of its messages late in the last 6 hours
              command: postroom status --watch
              runbook: guides/runbook.md#postroomlatencyslowburn

  - name: a worker is down, and another only restarts for a deploy
    interval: 1m
    input_series:
      - {series: 'postroom_problems{instance="a",code="no_worker",consumer="tasks"}', values: 1x9}
      - {series: 'postroom_problems{instance="b",code="no_worker",consumer="tasks"}', values: 1x9}
      - {series: 'postroom_problems{instance="a",code="no_worker",consumer="mail"}', values: 1 1 stale}
      - {series: 'postroom_problems{instance="a",code="tick_late",consumer="tasks",task="close_day"}', values: 1x9}
    alert_rule_test:
      - eval_time: 2m
        alertname: PostroomNoWorker
        exp_alerts:
          - exp_labels: {severity: critical, consumer: tasks}
            exp_annotations:
              summary: "Consumer tasks has no live worker"
              command: postroom status
              runbook: guides/runbook.md#postroomnoworker
      - eval_time: 1m
        alertname: PostroomTickLate
        exp_alerts:
          - exp_labels: {severity: critical, consumer: tasks, task: close_day}
            exp_annotations:
              summary: "A tick of the periodic task close_day is late"
              command: postroom status
              runbook: guides/runbook.md#postroomticklate

  - name: a task is being retried at each evaluation, and another fails briefly
    interval: 30s
    input_series:
      - {series: 'postroom_problems{code="handler_failing",consumer="tasks"}', values: stale 1 stale 1 stale 1 stale 1 stale 1}
      - {series: 'postroom_problems{code="handler_failing",consumer="mail"}', values: _ 1 1 1 stale}
    alert_rule_test:
      - eval_time: 4m
        alertname: PostroomHandlerFailing
        exp_alerts:
          - exp_labels: {severity: warning, consumer: tasks}
            exp_annotations:
              summary: "A handler or task of consumer tasks keeps failing"
              command: postroom status
              runbook: guides/runbook.md#postroomhandlerfailing

  - name: the status reports a short max_age, and a missing relay that one rule already covers
    interval: 1m
    input_series:
      - {series: 'postroom_outbox_oldest_age_seconds{outbox="shop",route="default"}', values: 90x3}
      - {series: 'postroom_relays{outbox="shop",route="default"}', values: 0x3}
      - {series: 'postroom_problems{outbox="shop",code="message_too_old",route="default"}', values: 1x3}
      - {series: 'postroom_problems{outbox="shop",code="no_relay"}', values: 1x3}
      - {series: 'postroom_problems{outbox="idle",code="no_relay"}', values: 1x3}
    alert_rule_test:
      - eval_time: 1m
        alertname: PostroomMessageTooOld
        exp_alerts:
          - exp_labels: {severity: critical, outbox: shop, route: default}
            exp_annotations:
              summary: "A message of route default has waited for longer than max_age"
              command: postroom status
              runbook: guides/runbook.md#postroommessagetooold
      - eval_time: 1m
        alertname: PostroomNoRelay
        exp_alerts:
          - exp_labels: {severity: critical, outbox: shop, route: default}
            exp_annotations:
              summary: "Route default has due messages and no live relay"
              command: postroom status
              runbook: guides/runbook.md#postroomnorelay
          - exp_labels: {severity: critical, outbox: idle}
            exp_annotations:
              summary: "The outbox or one of its routes has no live relay"
              command: postroom status
              runbook: guides/runbook.md#postroomnorelay

  - name: messages are missing until a repair
    interval: 1m
    input_series:
      - {series: 'postroom_missing_messages{consumer="billing"}', values: 0 34 34 0}
      - {series: 'postroom_missing_messages{consumer="mail"}', values: 0x3}
    alert_rule_test:
      - eval_time: 2m
        alertname: PostroomMissingMessages
        exp_alerts:
          - exp_labels: {severity: critical, consumer: billing}
            exp_annotations:
              summary: "Sent messages that never took effect in consumer billing: 34"
              command: postroom --app PRODUCER reconcile MODULE:CONSUMER
              runbook: guides/runbook.md#postroommissingmessages
      - {eval_time: 3m, alertname: PostroomMissingMessages}

  - name: a platform restarts one process again and again, and deploys another twice
    interval: 1m
    input_series:
      - {series: 'postroom_process_start_time_seconds{job="shop",instance="a"}', values: 1 stale 2 stale 3 stale 4x20}
      - {series: 'postroom_process_start_time_seconds{job="shop",instance="b"}', values: 1 2 3x24}
    alert_rule_test:
      - {eval_time: 5m, alertname: PostroomWorkerRestarts}
      - eval_time: 6m
        alertname: PostroomWorkerRestarts
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations:
              summary: "a or its workers restarted at least 3 times in 15 minutes"
              runbook: guides/runbook.md#postroomworkerrestarts
      - {eval_time: 20m, alertname: PostroomWorkerRestarts}

  - name: a process stays down beside a monitor, and so does another program
    interval: 1m
    input_series:
      - {series: 'up{job="shop",instance="a"}', values: 1 0x59 1}
      - {series: 'postroom_database_up{job="shop",instance="a"}', values: 1 stale}
      - {series: 'up{job="shop",instance="b"}', values: 1x61}
      - {series: 'postroom_database_up{job="shop",instance="b"}', values: 1x61}
      - {series: 'up{job="other",instance="c"}', values: 1 0x60}
    alert_rule_test:
      - {eval_time: 3m, alertname: PostroomProcessDown}
      - eval_time: 4m
        alertname: PostroomProcessDown
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations:
              summary: "a does not answer"
              command: postroom status
              runbook: guides/runbook.md#postroomprocessdown
      - eval_time: 60m
        alertname: PostroomProcessDown
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations:
              summary: "a does not answer"
              command: postroom status
              runbook: guides/runbook.md#postroomprocessdown
      - {eval_time: 61m, alertname: PostroomProcessDown}
      - {eval_time: 60m, alertname: PostroomNotMonitored}

  - name: one service leaves the targets, one is renamed, and one removes a tenant
    interval: 1m
    input_series:
      - {series: 'postroom_database_up{job="shop",outbox="shop"}', values: 1 stale}
      - {series: 'postroom_database_up{job="old",outbox="mail"}', values: 1 stale}
      - {series: 'postroom_database_up{job="new",outbox="mail"}', values: 1x9}
      - {series: 'postroom_database_up{job="tenants",outbox="acme"}', values: 1x9}
      - {series: 'postroom_database_up{job="tenants",outbox="bolt"}', values: 1 stale}
    alert_rule_test:
      - eval_time: 3m
        alertname: PostroomNotMonitored
        exp_alerts:
          - exp_labels: {severity: critical, outbox: shop}
            exp_annotations:
              summary: "No process can use the outbox, so other alerts cannot fire"
              command: postroom doctor
              runbook: guides/runbook.md#postroomnotmonitored
