"""Postroom's inbox worker against PostgreSQL job queues, without a broker."""
