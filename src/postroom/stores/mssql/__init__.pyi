from .store import MssqlStore as MssqlStore
from .store import Timeouts as Timeouts
