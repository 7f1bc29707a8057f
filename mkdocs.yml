site_name: Postroom
site_description: A transactional outbox and inbox for Python
site_dir: build/site
use_directory_urls: false  # so that the built site also opens from the file system

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.sections]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

not_in_nav: decisions/*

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
            filters: ["!^_", "^__init__$"]
            heading_level: 3
            members_order: source
            merge_init_into_class: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Glossary: glossary.md
  - Guides:
      - guides/servers.md
      - guides/connections.md
      - guides/sqlalchemy.md
      - guides/django.md
      - guides/alembic.md
      - guides/fastapi.md
      - guides/consumers.md
      - guides/partitions.md
      - guides/slow-handlers.md
      - guides/failures.md
      - guides/one-database.md
      - guides/domain-events.md
      - guides/outboxes.md
      - guides/saga.md
      - guides/use-cases.md
      - guides/foreign-messages.md
      - guides/own-loop.md
      - guides/evolving-messages.md
      - guides/debezium.md
      - guides/cloudevents.md
      - guides/deploy.md
      - guides/monitoring.md
      - guides/console.md
      - guides/incident.md
      - guides/runbook.md
      - guides/tracing.md
      - guides/testing.md
      - guides/drivers.md
  - Concepts:
      - explain/guarantees.md
      - explain/flow.md
      - explain/ordering.md
      - explain/architecture.md
      - explain/lab.md
      - explain/performance.md
      - decisions/index.md
  - Drivers:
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
  - Reference:
      - reference/api.md
      - reference/python.md
      - reference/operations.md
      - reference/cli.md
      - reference/settings.md
      - reference/events.md
      - reference/metrics.md
      - reference/errors.md
      - reference/compatibility.md
