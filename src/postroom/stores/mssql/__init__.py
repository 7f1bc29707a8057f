"""The store for SQL Server. Experimental: not yet run against a server.

The driver has never run on a server. Its hints and locks follow Microsoft's Transact-SQL reference,
and these assumptions were not confirmed in any documentation:

- The optimizer finds a plan for each FORCESEEK hint, and takes row locks where no hint asks for
  them. The guarantee that an open put never blocks the relay depends on it.
- When two copies of a message race to insert their inbox row, the loser's transaction survives the
  error on every client. The unique key stops the second effect in any case.
- `varbinary` values compare byte by byte, except for trailing zero bytes, which Postroom's text
  never has.
- pymssql and pyodbc deliver these batches' results and errors as their documentation and source
  suggest, and an empty `varbinary` as empty bytes.
- The error numbers that are not in the retry lists of SqlClient and EF Core are right, as are the
  permissions other than those of the sequence, and the effect of `ca file`.
- DEADLOCK_PRIORITY LOW makes the store, not the application, lose a deadlock.
"""

from postroom._internal.lazy import lazy_exports

# Imported on first use, so that the statements can be built without pymssql.
__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
