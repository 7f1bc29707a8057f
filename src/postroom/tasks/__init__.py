"""Tasks: functions that run after a commit, as stored messages of a consumer without a broker."""

from postroom.tasks.declaring import DEFAULT_CONSUMER, DeclaresTasks
from postroom.tasks.task import Task

__all__ = ["DEFAULT_CONSUMER", "DeclaresTasks", "Task"]
