"""The MySQL and MariaDB server, database and client."""
