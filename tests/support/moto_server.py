"""Run moto's server with FIFO queues that keep the order of a group, as those of SQS do.

After a visibility timeout, moto delivers the last message of a group first. A long poll also
ignores the groups that another poll has locked meanwhile.
"""

import threading
import time

from moto.server import main
from moto.sqs.models import SQSBackend

_receive = SQSBackend.receive_message
_lock = threading.Lock()


def receive_in_order(backend, queue_name, count, wait_seconds, *arguments, **options):
    deadline = time.monotonic() + wait_seconds
    while True:
        with _lock:
            queue = backend.get_queue(queue_name)
            timed_out = [message for message in tuple(queue.pending_messages) if message.visible]
            queue.pending_messages.difference_update(timed_out)
            messages = _receive(backend, queue_name, count, 0, *arguments, **options)
        if messages or (left := deadline - time.monotonic()) <= 0:
            return messages
        queue.wait_for_messages(min(left, 1))
        time.sleep(0.01)  # that wait returns at once for a message of a locked group


if __name__ == "__main__":
    SQSBackend.receive_message = receive_in_order
    main()
