"""The application's SQLAlchemy engine: create it from a URL, and derive the store from it."""
