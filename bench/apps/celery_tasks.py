"""Celery's task; as a program, it sends the backlog."""

from celery import Celery

from bench.apps.task_bodies import work, workload

app = Celery(broker=workload.broker, task_default_queue=workload.topic, task_ignore_result=True)
task = app.task(work)

if __name__ == "__main__":
    for number in range(workload.messages):
        task.delay(number)
