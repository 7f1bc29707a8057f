global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [/alerts/postroom.yml]

# Compose's DNS has an address for each replica. The label `outbox` keeps the services' alerts apart.
scrape_configs:
  - job_name: shop
    dns_sd_configs:
      - {names: [shop-relay, shop-monitor], type: A, port: 8080}
    relabel_configs:
      - {target_label: outbox, replacement: shop}
  - job_name: billing
    dns_sd_configs:
      - {names: [billing-worker, billing-monitor], type: A, port: 8080}
    relabel_configs:
      - {target_label: outbox, replacement: billing}
