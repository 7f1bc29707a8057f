"""Guard and clean up the connections that a handler uses, whatever their client library."""
