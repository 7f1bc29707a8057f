"""Broker drivers with one defect each, in the driver, its subscription or its delivery."""

import asyncio
import re
import sys
from collections import defaultdict
from contextlib import nullcontext, suppress
from dataclasses import replace
from itertools import accumulate

from postroom.errors import (
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from tests.conformance.running import Defects
from tests.conformance.simulated_broker import (
    LEASE,
    MAX_BYTES,
    MAX_HEADERS,
    Delivery,
    Driver,
    Group,
    Record,
    Subscription,
    now,
)

DEFECTS = Defects()
caught_by = DEFECTS.caught_by

OUTAGE = "a_publish_in_an_outage_is_not_confirmed"
REFUSAL = "only_the_messages_of_a_refusing_topic_fail"
SLOW_CONSUMER = "a_consumer_that_is_slow_but_not_frozen_keeps_its_deliveries"
LARGE_BATCH = "a_large_batch_arrives_whole_and_in_order"
UNUSUAL = "an_unusual_message_is_refused_or_arrives_unchanged"
SEVERAL = "several_deliveries_of_a_key_come_again_in_order"
SIZES = "payloads_of_all_sizes_arrive_whole_and_in_order"
GROUP_NAMES = "groups_with_similar_names_each_get_a_message"
TOPIC_NAMES = "topics_with_similar_names_are_kept_apart"


def driver_with(part):
    """Return the driver class that uses this class."""
    if issubclass(part, Driver):
        return part
    role = "subscription_class" if issubclass(part, Subscription) else "delivery_class"
    return type(part.__name__, (Driver,), {role: part})


# Leases


@caught_by(SLOW_CONSUMER, "a lease was not extended")
class NeverExtendsALease(Subscription):
    def extend(self, records):
        pass


@caught_by(SLOW_CONSUMER, "a lease was not extended")
class ExtendsALeaseOnce(Subscription):
    async def keep_leases(self):
        await asyncio.sleep(LEASE * 0.9)
        self.extend(self.held.values())


@caught_by(SLOW_CONSUMER, "a lease was not extended")
class ExtendsOnlyTheNewestLease(Subscription):
    def extend(self, records):
        super().extend(list(records)[-1:])


@caught_by(SLOW_CONSUMER, "a lease was not extended")
class ExtendsOnlyWhileItIsIterated(Subscription):
    async def keep_leases(self):
        pass

    def next_record(self):
        self.extend(self.held.values())
        return super().next_record()


@caught_by(SLOW_CONSUMER, "a lease was not extended")
class ExtendsNoPrefetchedLease(Subscription):
    """Pulls one message ahead while the consumer is busy."""

    prefetched = None

    async def keep_leases(self):
        while True:
            await asyncio.sleep(LEASE / 4)
            self.extend(self.held.values())
            if self.prefetched is None and (record := self.next_record()):
                self.prefetched = self.take(record)
                del self.held[self.prefetched]

    async def __anext__(self):
        delivery, self.prefetched = self.prefetched, None
        return delivery or await super().__anext__()


@caught_by(SLOW_CONSUMER, "a lease was not extended")
class ExtendsOnlyTenLeases(Subscription):
    def extend(self, records):
        super().extend(list(records)[:10])


class SendsNoAcknowledgement(Delivery):
    async def ack(self):
        self.end()
        self.record.holder = object()


@caught_by(SLOW_CONSUMER, "an acknowledged message was repeated")
class LetsAnAcknowledgedLeaseExpire(Driver):
    features = replace(Driver.features, ordered_by_key=False)
    delivery_class = SendsNoAcknowledgement


# Publishing


@caught_by(LARGE_BATCH, "a message was repeated")
class RepeatsTheLastMessageOfARequest(Driver):
    async def publish(self, messages, *, timeout):
        await super().publish(messages[99:100], timeout=timeout)
        return await super().publish(messages, timeout=timeout)


@caught_by("concurrent_calls_get_their_own_results", "AssertionError")
class SharesResultsBetweenCalls(Driver):
    async def publish(self, messages, *, timeout):
        self.size = len(messages)
        results = await super().publish(messages, timeout=timeout)
        return results[: self.size]


@caught_by(OUTAGE, "a failed publish was confirmed")
@caught_by(SLOW_CONSUMER, "a lease was not extended")
class ConfirmsFailuresAndNeverExtends(Driver):
    subscription_class = NeverExtendsALease

    def classify(self, error):
        return None if isinstance(error, BrokerUnavailable | OutcomeUnknown) else error


@caught_by("a_publish_that_times_out_loses_nothing", "were lost")
class ConfirmsATimeout(Driver):
    def classify(self, error):
        return None if isinstance(error, OutcomeUnknown) else error


@caught_by(OUTAGE, "a failed publish was confirmed")
class ConfirmsALostConnection(Driver):
    def classify(self, error):
        return None if self.outage == "reset" else error


@caught_by("a_close_during_a_publish_loses_nothing", "were lost")
class ConfirmsWhatACloseInterrupts(Driver):
    def classify(self, error):
        return error if self.is_open else None


@caught_by("a_topic_without_groups_takes_messages_or_says_no", "RefusedForNow")
class ConfirmsAnUnroutableMessage(Driver):
    def classify(self, error):
        return None if isinstance(error, RefusedForNow) else error


@caught_by(REFUSAL, "a refused message was confirmed")
class ConfirmsAPartlyFailedBatch(Driver):
    async def publish(self, messages, *, timeout):
        results = await super().publish(messages, timeout=timeout)
        if None not in results:
            return results
        return [None if isinstance(result, RefusedForNow) else result for result in results]


@caught_by(LARGE_BATCH, "the results do not match")
class ReturnsResultsOfRequestsInReverse(Driver):
    async def publish(self, messages, *, timeout):
        results = await super().publish(messages, timeout=timeout)
        return results[100:] + results[:100]


@caught_by(LARGE_BATCH, "TimeoutError")
class DropsTheEndOfALargeBatch(Driver):
    async def publish(self, messages, *, timeout):
        results = await super().publish(messages[:515], timeout=timeout)
        return results + [None] * len(messages[515:])


@caught_by(LARGE_BATCH, "a key was reordered")
class SendsRequestsConcurrently(Driver):
    async def publish(self, messages, *, timeout):
        deadline = now() + timeout.total_seconds()
        chunks = [messages[start : start + 100] for start in range(0, len(messages), 100)]
        results = await asyncio.gather(*(self.send_all(chunk, deadline) for chunk in chunks))
        return [result for chunk in results for result in chunk]


@caught_by("a_key_keeps_its_order_across_overlapping_calls", "a later call overtook")
class LetsCallsOvertakeEachOther(Driver):
    features = replace(Driver.features, refusal_stops_key=False)

    def __init__(self, server):
        super().__init__(server)
        self.turn = nullcontext()


@caught_by("a_replay_is_not_dropped_as_a_duplicate", "were lost")
class DeduplicatesByIdAlone(Driver):
    sent_ids = frozenset()

    async def send(self, message, deadline):
        if message.id in self.sent_ids:
            return None
        result = await super().send(message, deadline)
        if result is None:
            self.sent_ids |= {message.id}
        return result


@caught_by(OUTAGE, "refused for good")
class CallsAnOutagePermanent(Driver):
    def classify(self, error):
        return RefusedForGood("unavailable") if self.outage else error


@caught_by(OUTAGE, "an outage counts attempts")
class CallsAnOutageARefusal(Driver):
    def classify(self, error):
        return RefusedForNow("unavailable") if self.outage else error


@caught_by(REFUSAL, "refused for good")
class CallsARefusalPermanent(Driver):
    def classify(self, error):
        return RefusedForGood("forbidden") if self.server.refusing else error


@caught_by(OUTAGE, "ConnectionResetError")
class RaisesInAnOutage(Driver):
    def classify(self, error):
        if self.outage == "reset":
            raise ConnectionResetError
        return error


@caught_by(OUTAGE, "no answer within")
class IgnoresTheTimeout(Driver):
    async def send(self, message, _deadline):
        return await super().send(message, now() + 60)


@caught_by(OUTAGE, "publishing did not recover")
class NeverResumesAFailedKey(Driver):
    paused_keys = frozenset()

    async def send(self, message, deadline):
        if message.key in self.paused_keys:
            return NotAttempted("its key is paused")
        result = await super().send(message, deadline)
        if result is not None and message.key is not None:
            self.paused_keys |= {message.key}
        return result


@caught_by("a_message_behind_a_refusal_is_not_sent", "reported as not sent")
class SendsWhatItReportsAsNotAttempted(Driver):
    async def skip(self, message):
        await self.send(message, now() + 1)
        return await super().skip(message)


@caught_by(REFUSAL, "overtook a refused one")
class StopsAKeyOnlyWithinATopic(Driver):
    async def skip(self, message):
        if self.server.refusing and message.topic not in self.server.refusing:
            return await self.send(message, now() + 1)
        return await super().skip(message)


@caught_by(UNUSUAL, "the message was changed")
class DropsHeadersOverTheLimit(Driver):
    def encode(self, message):
        return replace(message, headers=dict(list(message.headers.items())[:MAX_HEADERS]))


@caught_by(UNUSUAL, "refused for good")
class GivesUpABatchForOneMessage(Driver):
    async def publish(self, messages, *, timeout):
        if any(len(message.headers) > MAX_HEADERS for message in messages):
            return [RefusedForGood("invalid request") for _ in messages]
        return await super().publish(messages, timeout=timeout)


@caught_by("every_field_arrives_unchanged", "payload")
class TreatsThePayloadAsText(Driver):
    def encode(self, message):
        return replace(message, payload=message.payload.decode(errors="ignore").encode())


@caught_by(SIZES, "a key was reordered")
class SendsLargePayloadsLast(Driver):
    async def send_all(self, messages, deadline):
        in_turn = sorted(messages, key=lambda message: len(message.payload) > MAX_BYTES // 2)
        results = dict(
            zip(map(id, in_turn), await super().send_all(in_turn, deadline), strict=True)
        )
        return [results[id(message)] for message in messages]


@caught_by(SIZES, "were lost")
class DropsWhatExceedsTheSizeOfARequest(Driver):
    async def send_all(self, messages, deadline):
        sizes = accumulate(len(message.payload) for message in messages)
        fitting = sum(size < 2 * MAX_BYTES for size in sizes)
        results = await super().send_all(messages[:fitting], deadline)
        return results + [None] * (len(messages) - fitting)


@caught_by(UNUSUAL, "the message was changed")
class CutsALongType(Driver):
    def encode(self, message):
        return replace(message, type=message.type[:128])


# Names


class RenamesGroups(Driver):
    def subscribe(self, topics, *, group, prefetch):
        return super().subscribe(topics, group=self.renamed(group), prefetch=prefetch)


@caught_by(GROUP_NAMES, "were lost")
class CutsAGroupAtItsTenant(RenamesGroups):
    def renamed(self, group):
        return group.partition("@")[0]


@caught_by(GROUP_NAMES, "were lost")
class CutsALongGroup(RenamesGroups):
    def renamed(self, group):
        return group[:80]


@caught_by(GROUP_NAMES, "were lost")
class ReplacesPunctuationInAGroup(RenamesGroups):
    def renamed(self, group):
        return re.sub(r"\W", "-", group)


@caught_by("the_groups_of_tenants_have_their_own_dead_letters", "share their dead letters")
class SharesDeadLettersBetweenTenants(Driver):
    def subscribe(self, topics, *, group, prefetch):
        shared = self.server.groups.setdefault(group.partition("@")[0], Group())
        self.server.groups.setdefault(group, Group(dead=shared.dead))
        return super().subscribe(topics, group=group, prefetch=prefetch)


class MatchesTopics(Driver):
    async def send(self, message, deadline):
        for group in self.server.groups.values():
            if any(self.matches(topic, message.topic) for topic in group.topics):
                group.topics.add(message.topic)
        return await super().send(message, deadline)


@caught_by(TOPIC_NAMES, "two topics were confused")
class SubscribesToAPrefix(MatchesTopics):
    def matches(self, subscribed, topic):
        return topic.startswith(f"{subscribed}.")


@caught_by(TOPIC_NAMES, "two topics were confused")
class CutsALongTopic(MatchesTopics):
    def matches(self, subscribed, topic):
        return subscribed[:128] == topic[:128]


@caught_by("a_group_receives_from_many_topics", "RefusedForNow")
class SubscribesToOnlyTenTopics(Driver):
    def subscribe(self, topics, **options):
        return super().subscribe(topics[:10], **options)


@caught_by("long_ids_that_differ_at_the_end_are_no_duplicates", "were lost")
class DeduplicatesByTheStartOfAnId(Driver):
    sent = frozenset()

    async def send(self, message, deadline):
        name = message.id[:128], *message.headers.items()
        if name in self.sent:
            return None
        result = await super().send(message, deadline)
        if result is None:
            self.sent |= {name}
        return result


# Receiving


@caught_by("leaving_gives_back_what_is_out_uncounted", "'b' == 'a'")
class AcknowledgesOnReceipt(Subscription):
    def take(self, record):
        self.group.records.remove(record)
        return super().take(record)


@caught_by("leaving_with_an_error_loses_nothing", "were lost")
class AcknowledgesWhenItLeavesWithAnError(Subscription):
    def leave(self):
        if sys.exception() is not None:
            for delivery in self.held:
                delivery.remove()
        super().leave()


@caught_by(SEVERAL, "a key was reordered")
class RequeuesInReverseWhenItLeaves(Subscription):
    def leave(self):
        for record in self.held.values():
            if record.holder is self and record.message.key is not None:
                self.group.records.remove(record)
                self.group.records.insert(0, record)
        super().leave()


class SharesAKey(Subscription):
    def blocks_key(self, record):
        return record.owner is None


@caught_by("a_second_consumer_gets_no_later_message_of_a_key", "two consumers have one key")
class GivesAKeyToTwoConsumers(Driver):
    features = replace(Driver.features, spreads_keys=False)
    subscription_class = SharesAKey


@caught_by("a_retry_holds_its_key_for_the_next_consumer", "a key was reordered")
class HoldsARetriedKeyOnlyInItsOwnProcess(Subscription):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.seen = set()

    def take(self, record):
        self.seen.add(record)
        return super().take(record)

    def blocks_key(self, record):
        if record.due_at > now():
            return record in self.seen
        return super().blocks_key(record)


@caught_by("a_key_keeps_its_order_across_topics_as_declared", "reordered across topics")
class ReadsOneTopicAfterTheOther(Subscription):
    def next_record(self):
        self.group.records.sort(key=lambda record: record.message.topic)
        return super().next_record()


@caught_by("a_second_consumer_gets_no_later_message_of_a_key", "two consumers have one key")
class LocksAKeyOnlyWithinATopic(Subscription):
    def next_record(self):
        blocked = set()
        for record in self.group.records:
            key = record.message.topic, record.message.key
            if record.owner is None and key not in blocked:
                return record
            if self.blocks_key(record):
                blocked.add(key)
        return None


@caught_by("only_subscribed_topics_are_received", "have one native id")
class NumbersMessagesWithinATopic(Subscription):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.positions = defaultdict(dict)

    def take(self, record):
        delivery = super().take(record)
        positions = self.positions[record.message.topic]
        delivery.native_id = str(positions.setdefault(record.position, len(positions)))
        return delivery


@caught_by("a_subscription_reports_an_outage_or_resumes", "hangs after an outage")
class HangsAfterAnOutage(Subscription):
    async def __anext__(self):
        try:
            return await super().__anext__()
        except BrokerUnavailable:
            if self.client.is_open:
                await asyncio.Event().wait()
            raise


# Settling


@caught_by("an_answer_settles_no_earlier_delivery", "were lost")
class AcknowledgesCumulatively(Delivery):
    async def ack(self):
        await super().ack()
        for earlier in list(self.subscription.held):
            if earlier.record.position < self.record.position:
                earlier.remove()


@caught_by("a_release_comes_again_at_once_and_does_not_count", "TimeoutError")
class DropsAReleasedMessage(Delivery):
    async def release(self):
        await self.ack()


@caught_by(SEVERAL, "a key was reordered")
class ReleasesToTheFront(Delivery):
    async def release(self):
        await super().release()
        self.remove()
        self.group.records.insert(0, self.record)


@caught_by("others_flow_past_a_retry_and_its_key_waits", "k2")
class RetriesAtTheEndOfTheQueue(Delivery):
    async def retry(self, delay, reason):
        await super().retry(delay, reason)
        self.remove()
        self.group.records.append(self.record)


@caught_by("an_answer_sends_no_copy_to_another_group", "another group got a copy")
class RetriesThroughTheTopic(Delivery):
    async def retry(self, delay, reason):
        await super().retry(delay, reason)
        for group in self.subscription.client.server.groups.values():
            if group is not self.group:
                group.records.append(Record(self.record.position, self.message))


@caught_by("every_field_survives_every_answer", "the message was changed")
class LosesTheVersionInARetry(Delivery):
    async def retry(self, delay, reason):
        await super().retry(delay, reason)
        self.record.message = replace(self.message, version=None)


@caught_by("a_delayed_retry_outlasts_its_client", "were lost")
class KeepsALongRetryInMemory(Delivery):
    async def retry(self, delay, reason):
        await super().retry(delay, reason)
        if delay.total_seconds() > 0.1:
            asyncio.get_running_loop().call_later(0.1, self.forget_if_closed)

    def forget_if_closed(self):
        if not self.subscription.client.is_open:
            self.remove()


@caught_by("a_message_outlasts_many_redeliveries", "TimeoutError")
class HasAHiddenDeliveryLimit(Delivery):
    def end(self):
        super().end()
        if self.number >= 5:
            self.remove()


@caught_by("a_rejected_message_is_kept_with_its_reason", "not enough values")
class DropsADeadLetter(Delivery):
    async def reject(self, _reason):
        await self.ack()


@caught_by("an_answer_leaves_no_copy_in_its_group", "a settled message was repeated")
class RejectsWithoutAcknowledging(Delivery):
    async def reject(self, reason):
        await super().reject(reason)
        self.record.holder = self.subscription
        self.group.records.insert(0, self.record)


@caught_by("an_answer_in_an_outage_loses_nothing", "a message was lost")
class AcknowledgesAfterAFailedDeadLetter(Delivery):
    async def reject(self, reason):
        with suppress(BrokerUnavailable):
            await super().reject(reason)
        self.remove()
