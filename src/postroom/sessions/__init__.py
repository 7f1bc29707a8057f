"""SQLAlchemy sessions: write messages at commit, and derive an application from an engine."""
