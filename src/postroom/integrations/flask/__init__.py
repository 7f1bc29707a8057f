"""A Flask extension, for the database of Flask-SQLAlchemy."""

from postroom.integrations.flask.extension import FlaskPostroom

__all__ = ["FlaskPostroom"]
