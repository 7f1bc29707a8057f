"""The PostgreSQL server and database, and the measurements that only PostgreSQL has."""
