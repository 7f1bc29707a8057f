"""Find dead messages in databases and brokers, and group them by cause."""
