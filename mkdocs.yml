site_name: Postroom
site_description: A transactional outbox and inbox for Python
site_dir: build/site
use_directory_urls: false  # so that the built site also opens from the file system

theme:
  name: material
  font: false
  palette:  # follows the system, as the diagrams do
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
  features: [content.code.copy, navigation.footer, navigation.sections]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            filters:
              - "!^_"
              - "^__init__$"
              # Members that only Postroom's own modules use.
              - "!^(observing|run_relay|name_of|is_open|abandoned|template|wake|mark_many)$"
              - "!^((store|broker)_is_implicit|by_broker|by_outbox|has_many_outboxes)$"
              - "!^(places|uses_broker|of_type|decide|is_json|other_than|(from|to)_header|with_headers)$"
              - "!^(rendered|sentence|with_path|is_late|lateness|runs_of|state_of|has_worker|unlisted_since)$"
            heading_level: 3
            members_order: source
            merge_init_into_class: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

nav:
  - Home: index.md
  - From nothing to production:
      - explain/dual-write.md
      - tutorial.md
      - explain/flow.md
      - guides/application.md
      - guides/servers.md
      - guides/consumers.md
      - guides/failures.md
      - explain/guarantees.md
      - guides/run.md
      - guides/monitoring.md
      - guides/deploy.md
  - Tasks:
      - guides/tasks.md
      - guides/periodic.md
      - guides/from-celery.md
  - Frameworks:
      - guides/fastapi.md
      - guides/flask.md
      - guides/django.md
      - guides/django-tasks.md
      - guides/celery.md
      - guides/sqlalchemy.md
      - guides/alembic.md
  - Existing systems:
      - guides/existing-consumer.md
      - guides/existing-producer.md
      - guides/existing-formats.md
  - Publishing:
      - guides/connections.md
      - guides/one-database.md
      - guides/unique.md
      - guides/sensitive.md
      - guides/evolving-messages.md
      - guides/contracts.md
      - guides/outboxes.md
      - guides/cloudevents.md
      - guides/debezium.md
  - Consuming:
      - guides/external-calls.md
      - guides/webhooks.md
      - guides/middleware.md
      - guides/running-work.md
      - guides/partitions.md
      - guides/saga.md
      - guides/own-loop.md
  - On call:
      - guides/runbook.md
      - guides/incident.md
      - guides/console.md
      - guides/reconcile.md
      - guides/failover.md
      - guides/restore.md
  - Operating:
      - guides/changing.md
      - guides/tracing.md
      - guides/hosted-databases.md
      - guides/archive.md
      - guides/erase.md
      - upgrading.md
  - Testing and extending:
      - guides/testing.md
      - guides/windows.md
      - guides/recipes.md
      - guides/drivers.md
  - Concepts:
      - glossary.md
      - explain/ordering.md
      - explain/host-process.md
      - explain/lab.md
      - explain/performance.md
  - Drivers:
      - drivers/databases.md
      - drivers/sqlite.md
      - drivers/postgresql.md
      - drivers/mysql.md
      - drivers/mssql.md
      - drivers/index.md
      - drivers/embedded-broker.md
      - drivers/rabbitmq.md
      - drivers/kafka.md
      - drivers/nats.md
      - drivers/redis.md
      - drivers/servicebus.md
      - drivers/sqs.md
  - Reference:
      - reference/api.md
      - reference/python.md
      - reference/consumer.md
      - reference/matching.md
      - reference/operations.md
      - reference/cli.md
      - reference/settings.md
      - reference/tables.md
      - reference/metrics.md
      - reference/formats.md
      - reference/errors.md
      - reference/conformance.md
      - reference/compatibility.md
  - For contributors:
      - explain/architecture.md
      - contributing/decisions.md
      - contributing/invariants.md
      - contributing/conventions.md
      - contributing/test-tiers.md
      - contributing/testing.md
      - contributing/benchmarks.md
      - contributing/private-names.md
      - contributing/releasing.md
