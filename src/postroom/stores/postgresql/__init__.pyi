from .database import Patience as Patience
from .store import PostgresqlStore as PostgresqlStore
