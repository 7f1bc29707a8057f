"""Django's database connections: statements, transactions and the scope of a handler."""
