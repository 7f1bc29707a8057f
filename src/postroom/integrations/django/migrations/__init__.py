"""Django migrations; each names a version of the tables of each store."""
