from .client import begin_immediately as begin_immediately
