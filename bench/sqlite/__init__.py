"""The SQLite database, and the measurements that only SQLite has."""
