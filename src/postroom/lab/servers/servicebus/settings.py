"""The settings of entities: their defaults, and what the service refuses."""

import re
from collections.abc import Mapping
from typing import Literal

from postroom.lab.servers.servicebus.errors import Condition, Refused, not_implemented

Kind = Literal["Queue", "Topic", "Subscription"]
TIERS = ("Basic", "Standard", "Premium")

_FOREVER = "P10675199DT2H48M5.4775807S"
_COMMON = {
    "DefaultMessageTimeToLive": _FOREVER,
    "EnableBatchedOperations": "true",
    "Status": "Active",
    "AutoDeleteOnIdle": _FOREVER,
    "EntityAvailabilityStatus": "Available",
    "UserMetadata": "",
}
_SENDING = {
    "MaxSizeInMegabytes": "1024",
    "RequiresDuplicateDetection": "false",
    "DuplicateDetectionHistoryTimeWindow": "PT10M",
    "EnablePartitioning": "false",
    "EnableExpress": "false",
    "SupportOrdering": "true",
}
_RECEIVING = {
    "LockDuration": "PT1M",
    "RequiresSession": "false",
    "DeadLetteringOnMessageExpiration": "false",
    "MaxDeliveryCount": "10",
}
_DEFAULTS = {
    "Queue": _COMMON | _SENDING | _RECEIVING,
    "Topic": _COMMON | _SENDING,
    "Subscription": _COMMON | _RECEIVING | {"DeadLetteringOnFilterEvaluationExceptions": "true"},
}
_FIXED = ("RequiresSession", "RequiresDuplicateDetection", "EnablePartitioning")
_DURATION = re.compile(r"P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d+)?)S)?)?")
_DAY = 86_400


class Settings:
    """The settings of one entity. `values` has them under their XML element names."""

    def __init__(self, kind: Kind, tier: str, given: Mapping[str, str]) -> None:
        """Fill in the defaults. Raises Refused for a value that is not allowed."""
        self.kind = kind
        self.values = {name: given.get(name) or value for name, value in _DEFAULTS[kind].items()}
        self._all = _SENDING | _RECEIVING | self.values
        self.status = self.values["Status"]
        self.sessions = self._all["RequiresSession"] == "true"
        self.detects_duplicates = self._all["RequiresDuplicateDetection"] == "true"
        self.partitioned = self._all["EnablePartitioning"] == "true"
        self.dead_letters_expired = self._all["DeadLetteringOnMessageExpiration"] == "true"
        self.lock_duration = self._seconds("LockDuration", 1, 300)
        self.duplicate_window = self._seconds("DuplicateDetectionHistoryTimeWindow", 1, 7 * _DAY)
        self.time_to_live = self._seconds("DefaultMessageTimeToLive", 1, 10_675_200 * _DAY)
        self.max_deliveries = self._count("MaxDeliveryCount")
        self.max_size = self._count("MaxSizeInMegabytes") * 2**20
        if self.status not in {"Active", "Disabled", "SendDisabled", "ReceiveDisabled"}:
            raise Refused(Condition.ARGUMENT, f"'{self.status}' is not a valid Status.")
        if given.get("ForwardTo") or given.get("ForwardDeadLetteredMessagesTo"):
            raise not_implemented("forwarding")
        if tier == "Basic":
            self._check_basic()

    def check_change(self, new: Settings) -> None:
        """Raise Refused if the new settings change one that is fixed at creation."""
        for name in _FIXED:
            if self.values.get(name) != new.values.get(name):
                raise Refused(
                    Condition.ARGUMENT,
                    f"The value for the {name} property of an existing {self.kind} "
                    "cannot be changed.",
                )

    def allows(self, operation: Literal["Send", "Receive"]) -> bool:
        """Return whether the entity's status allows the operation."""
        return self.status not in {"Disabled", f"{operation}Disabled"}

    def _check_basic(self) -> None:
        if self.kind != "Queue":
            raise Refused(Condition.NOT_ALLOWED, "Cannot operate on type Topic in 'Basic' tier.")
        for name in ("RequiresSession", "RequiresDuplicateDetection"):
            if self.values[name] == "true":
                raise Refused(
                    Condition.NOT_ALLOWED,
                    f"The property '{name}' cannot be set, because the namespace is using "
                    "'Basic' tier.",
                )

    def _seconds(self, name: str, least: int, most: int) -> float:
        if found := _DURATION.fullmatch(self._all[name]):
            days, hours, minutes, seconds = (float(part or 0) for part in found.groups())
            total = days * _DAY + hours * 3600 + minutes * 60 + seconds
            if least <= total <= most:
                return total
        raise Refused(Condition.OUT_OF_RANGE, f"{name} must be between {least} and {most} seconds.")

    def _count(self, name: str) -> int:
        text = self._all[name]
        if not text.isdecimal() or int(text) < 1:
            raise Refused(Condition.OUT_OF_RANGE, f"{name} must be at least 1.")
        return int(text)


def check_name(kind: str, name: str) -> None:
    """Raise Refused unless this is a valid name for a queue, topic, subscription or rule."""
    most, inner = (260, r"[\w./-]") if kind in {"Queue", "Topic"} else (50, r"[\w.-]")
    pattern = rf"[A-Za-z0-9]({inner}*[A-Za-z0-9])?"
    if len(name) > most or not re.fullmatch(pattern, name, re.ASCII):
        raise Refused(
            Condition.ARGUMENT,
            f"'{name}' is not a valid {kind} name. It can have up to {most} letters, numbers, "
            "periods, hyphens and underscores, and must start and end with a letter or number.",
        )
