"""The words by which the reason for an outage reports rejected credentials.

Events carry reasons as text. Each driver recognises its server's error and includes these words,
and the liveness check looks for them.
"""

REFUSED = "refused the credentials"
DATABASE_REFUSED = f"the database {REFUSED}"
