"""An HTTP proxy in front of ElasticMQ that injects faults and adds one SNS topic."""
