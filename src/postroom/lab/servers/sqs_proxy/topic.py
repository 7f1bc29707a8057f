"""One SNS FIFO topic with raw delivery: the shop has two consumers, and ElasticMQ has no SNS."""

import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from uuid import uuid4

from postroom.lab.servers.sqs_proxy.protocol import ErrorReply, Fields, Upstream, metadata


class Queue:
    """Forwards the requests for a subscribed queue and records them, because SQS cannot peek."""

    def __init__(self, upstream: Upstream, name: str) -> None:
        self._upstream, self.name = upstream, name
        self._lock = threading.Lock()
        self._sent: dict[str, str] = {}
        """Postroom's ids by those of SQS."""
        self._deleted: set[str] = set()
        self._ids_by_handle: dict[str, str] = {}
        self._invisible: dict[str, tuple[str, str]] = {}
        """The latest receipt handle and receive attempt of each message that a consumer holds."""
        self.counts: Counter[str] = Counter()

    def send(self, entries: Sequence[Fields]) -> set[str]:
        """Send a batch, and return the `Id` of each entry that was dropped as a duplicate."""
        reply = self._upstream.call("SendMessageBatch", self.name, Entries=entries)
        for failure in reply.get("Failed") or ():
            raise ErrorReply(failure["Code"], failure["Message"])
        sqs_ids = {result["Id"]: result["MessageId"] for result in reply["Successful"]}
        with self._lock:
            dropped = {entry_id for entry_id, sqs_id in sqs_ids.items() if sqs_id in self._sent}
            self._sent |= {sqs_ids[entry["Id"]]: metadata(entry)["id"] for entry in entries}
        return dropped

    def forward(self, action: str, request: Fields) -> Fields:
        """Forward a consumer's request."""
        entries = {entry["Id"]: entry for entry in request.get("Entries", ())}
        with self._lock:
            # Before the request, because another consumer may get a released message at once.
            for entry in entries.values():
                if entry.get("VisibilityTimeout") == 0:
                    self._invisible.pop(self._ids_by_handle.get(entry["ReceiptHandle"], ""), None)
        reply = self._upstream.call(action, **request)
        with self._lock:
            for message in reply.get("Messages", ()):
                self._record_delivery(message, request["ReceiveRequestAttemptId"])
            if action == "DeleteMessageBatch":
                for result in reply["Successful"]:
                    sqs_id = self._ids_by_handle.get(entries[result["Id"]]["ReceiptHandle"], "")
                    self._deleted.add(sqs_id)
                    self._invisible.pop(sqs_id, None)
        return reply

    def expire(self) -> int:
        """End the visibility timeout of all received messages; return how many."""
        with self._lock:
            handles = [handle for handle, _ in self._invisible.values()]
        count = 0
        # Last first: ElasticMQ would redeliver a key's first message without its successors.
        for handle in reversed(handles):
            with suppress(ErrorReply):  # deleted meanwhile
                self._upstream.call(
                    "ChangeMessageVisibility", self.name, ReceiptHandle=handle, VisibilityTimeout=0
                )
                count += 1
        return count

    def purge(self) -> None:
        """Delete all messages."""
        self._upstream.call("PurgeQueue", self.name)
        with self._lock:
            self._deleted.update(self._sent)

    def waiting(self) -> set[str]:
        """Return the ids of the messages whose deletion ElasticMQ has not confirmed."""
        with self._lock:
            return {self._sent[sqs_id] for sqs_id in self._sent.keys() - self._deleted}

    def _record_delivery(self, message: Fields, attempt: str) -> None:
        sqs_id, handle = message["MessageId"], message["ReceiptHandle"]
        _, previous_attempt = self._invisible.pop(sqs_id, ("", attempt))
        self.counts["expired"] += previous_attempt != attempt
        self.counts["delivered"] += 1
        self._invisible[sqs_id] = handle, attempt
        self._ids_by_handle[handle] = sqs_id


class Topic:
    """Answers PublishBatch and ListSubscriptionsByTopic, and denies all other actions."""

    def __init__(self) -> None:
        self.queues: dict[str, Queue] = {}
        self.exists = False
        self.blocked = False
        self.detects_duplicates = False
        self.dropped_duplicates = 0
        self.arrivals: list[str] = []
        self._publishing = threading.Lock()
        """Gives all queues the order of `arrivals`."""

    def answer(self, action: str, request: Fields) -> Fields:
        """Return the response. Raises ErrorReply."""
        if not self.exists:
            raise ErrorReply("NotFound", "Topic does not exist", HTTPStatus.NOT_FOUND)
        if action == "PublishBatch":
            self._publish(request["Entries"])
            return {"Successful": [{"Id": entry["Id"]} for entry in request["Entries"]]}
        if action == "ListSubscriptionsByTopic":
            arn = request["TopicArn"]
            account = arn.replace(":sns:", ":sqs:").rpartition(":")[0]
            # Without consumers, `arrivals` is the only subscriber.
            subscriptions = [
                {"SubscriptionArn": f"{arn}:{name}", "Endpoint": f"{account}:{name}"}
                for name in self.queues or ("arrivals",)
            ]
            return {"Subscriptions": subscriptions}
        raise ErrorReply("AuthorizationError", f"the lab has no {action}", HTTPStatus.FORBIDDEN)

    def _publish(self, entries: Sequence[Fields]) -> None:
        if self.blocked:
            raise ErrorReply("KMSDisabled", "the topic's encryption key is disabled")
        if not self.detects_duplicates:
            entries = [{**entry, "MessageDeduplicationId": uuid4().hex} for entry in entries]
        with self._publishing:
            dropped = set[str]().union(*(queue.send(entries) for queue in self.queues.values()))
            self.dropped_duplicates += len(dropped)
            accepted = [entry for entry in entries if entry["Id"] not in dropped]
            self.arrivals += [metadata(entry)["id"] for entry in accepted]
