# docker compose up --build --detach
# For production, replace the passwords and the payment service.
name: two-services

x-shop-environment: &shop-environment
  POSTROOM_APP: shop.api:postroom
  SHOP_DATABASE_URL: postgresql+psycopg://shop:example@shop-db:5432/shop?connect_timeout=5&tcp_user_timeout=30000&keepalives_idle=30
  BROKER_URL: amqp://app:example@rabbitmq:5672

x-billing-environment: &billing-environment
  POSTROOM_APP: billing.worker:postroom
  BILLING_DATABASE_URL: postgresql+psycopg://billing:example@billing-db:5432/billing?connect_timeout=5&tcp_user_timeout=30000&keepalives_idle=30
  BROKER_URL: amqp://app:example@rabbitmq:5672
  PAYMENTS_URL: http://payments:8000

x-image: &image
  build: .
  init: true  # as PID 1, a program misses a SIGTERM that comes before it has installed a handler

x-process: &process
  <<: *image
  restart: unless-stopped
  stop_grace_period: 40s  # longer than `grace` in postroom.toml
  depends_on:
    shop-setup: {condition: service_completed_successfully}
    billing-setup: {condition: service_completed_successfully}

x-worker: &worker
  <<: *process
  command: postroom run --listen 0.0.0.0:8080
  deploy: {replicas: 2}
  healthcheck:
    test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8080/ready')"]

x-database: &database
  image: postgres:18
  restart: unless-stopped
  healthcheck:
    test: pg_isready --host 127.0.0.1
    interval: 2s
    retries: 30

services:
  shop-db:
    <<: *database
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: example}
    volumes: [shop-db:/var/lib/postgresql]

  billing-db:
    <<: *database
    environment: {POSTGRES_USER: billing, POSTGRES_PASSWORD: example}
    volumes: [billing-db:/var/lib/postgresql]

  rabbitmq:
    image: rabbitmq:4
    hostname: rabbitmq  # RabbitMQ finds its data by the host name
    restart: unless-stopped
    environment: {RABBITMQ_DEFAULT_USER: app, RABBITMQ_DEFAULT_PASS: example}
    volumes: [rabbitmq:/var/lib/rabbitmq]
    healthcheck:
      # A plain connection: `rabbitmq-diagnostics` as root can create a cookie that the server cannot read.
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/5672"]
      interval: 5s
      retries: 30

  # These three run before each deploy, and exit.
  shop-setup:
    <<: *image
    command: sh -c "alembic --name shop upgrade head && postroom topology --apply"
    environment: *shop-environment
    depends_on:
      shop-db: {condition: service_healthy}
      rabbitmq: {condition: service_healthy}

  billing-setup:
    <<: *image
    command: sh -c "alembic --name billing upgrade head && postroom topology --apply"
    environment: *billing-environment
    depends_on:
      billing-db: {condition: service_healthy}
      rabbitmq: {condition: service_healthy}

  alert-rules:
    <<: *image
    command: sh -c "postroom monitor --print alerts > /alerts/postroom.yml"
    volumes: [alerts:/alerts]

  shop:
    <<: *process
    command: uvicorn shop.api:api --host 0.0.0.0 --port 8000
    environment: *shop-environment
    ports: [127.0.0.1:8000:8000]
    healthcheck:
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/ready')"]

  shop-relay:
    <<: *worker
    environment: *shop-environment

  billing-worker:
    <<: *worker
    environment: *billing-environment

  payments:
    <<: *process
    command: uvicorn payments:api --host 0.0.0.0 --port 8000
    ports: [127.0.0.1:8001:8000]

  # A dead worker exports no metrics, so each service has a monitor that reports it.
  shop-monitor:
    <<: *process
    command: postroom monitor --listen 0.0.0.0:8080
    environment: *shop-environment

  billing-monitor:
    <<: *process
    command: postroom monitor --listen 0.0.0.0:8080
    environment: *billing-environment

  # The shop's outbox and billing's consumers. `docker compose logs console` shows the URL.
  console:
    <<: *process
    command: postroom console --listen 0.0.0.0:8025 billing.worker:invoices billing.worker:charges
    environment:
      <<: [*shop-environment, *billing-environment]
    ports: [127.0.0.1:8025:8025]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    volumes: [./prometheus.yml:/etc/prometheus/prometheus.yml:ro, alerts:/alerts:ro]
    ports: [127.0.0.1:9090:9090]
    depends_on:
      alert-rules: {condition: service_completed_successfully}

volumes:
  shop-db:
  billing-db:
  rabbitmq:
  alerts:
