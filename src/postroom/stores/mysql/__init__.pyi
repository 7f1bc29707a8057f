from .store import MysqlStore as MysqlStore
from .store import Timeouts as Timeouts
