"""The contract of `postroom.store` as tests.

Example:
    class TestMyStore(StoreSuite):
        def make_store(self, clock, directory): ...
        def transaction(self, store): ...

The suite fails a driver that does any of the following:

- It writes outside the caller's transaction.
- It lets a relay settle or hold rows after the relay has lost their lane.
- It reads past the head of a key, or orders by anything but `seq`.
- It settles or prunes a row that was not sent, or cancels one that waits for a retry.
- It forgets an inbox row before that is pruned.
- With `overlapping_transactions`, it misses a row that commits after a later one, or lets both or
  neither of two concurrent duplicates take effect.
"""

from postroom.testing.conformance.store_admin import ChangingTests, FindingTests
from postroom.testing.conformance.store_backlog import BacklogAgeTests
from postroom.testing.conformance.store_claims import ClaimingTests
from postroom.testing.conformance.store_concurrency import OverlapTests
from postroom.testing.conformance.store_consumers import ConsumerRecordTests
from postroom.testing.conformance.store_inbox import InboxTests
from postroom.testing.conformance.store_leases import LeasingTests
from postroom.testing.conformance.store_lifecycle import LifecycleTests, WaitingTests
from postroom.testing.conformance.store_lists import ListingTests
from postroom.testing.conformance.store_moves import MovingTests
from postroom.testing.conformance.store_ordering import OrderTests
from postroom.testing.conformance.store_pauses import PausingTests
from postroom.testing.conformance.store_reading import ReadingTests
from postroom.testing.conformance.store_replay_marks import ReplayMarkTests
from postroom.testing.conformance.store_retention import PruningTests
from postroom.testing.conformance.store_search import SearchingTests
from postroom.testing.conformance.store_server import ServerTests
from postroom.testing.conformance.store_settling import FenceTests, SettlingTests
from postroom.testing.conformance.store_stored_messages import StoredMessageTests
from postroom.testing.conformance.store_sweeping import SweepingTests
from postroom.testing.conformance.store_tasks import TaskTests
from postroom.testing.conformance.store_workers import WorkerTests
from postroom.testing.conformance.store_writing import WritingTests


class StoreSuite(
    WritingTests,
    OverlapTests,
    ClaimingTests,
    InboxTests,
    StoredMessageTests,
    ReadingTests,
    LeasingTests,
    SettlingTests,
    FenceTests,
    OrderTests,
    SweepingTests,
    FindingTests,
    SearchingTests,
    ChangingTests,
    PausingTests,
    WorkerTests,
    ConsumerRecordTests,
    PruningTests,
    LifecycleTests,
    WaitingTests,
    ServerTests,
    TaskTests,
    BacklogAgeTests,
    ListingTests,
    ReplayMarkTests,
    MovingTests,
):
    """Every test that a store must pass; subclass it once and define its hooks.

    A test is skipped if the store's `features` exclude it, or it needs an optional hook. The run
    ends with the guarantees that were not checked for lack of a hook.
    """
