"""Delete old messages that every consumer has finished; `max_age` would delete unread ones too."""

from datetime import timedelta

from postroom.brokers.nats.jetstream import JetStream, moment


async def trim(api: JetStream, stream: str, age: timedelta) -> None:
    """Purge the messages of that age before the first that a consumer may still need."""
    info = await api.stream(stream)
    if info is None or info["config"]["retention"] != "limits":
        return
    state, consumers = info["state"], await api.consumers(stream)
    # A cluster leaves out the consumers that have no leader.
    if not consumers or len(consumers) < state["consumer_count"]:
        return
    # A stopped consumer has no current checkpoint, and would report a purge as a possible gap.
    floors = [
        consumer["ack_floor"]["stream_seq"]
        for consumer in consumers
        if consumer["num_pending"] or consumer["num_ack_pending"] or not consumer["num_waiting"]
    ]
    cutoff = moment(info.get("ts") or state["last_ts"]) - age
    first = low = max(state["first_seq"], 1)
    high = min([state["last_seq"], *floors]) + 1
    while low < high:
        middle = (low + high) // 2
        message = await api.message(stream, {"seq": middle, "next_by_subj": ">"})
        low, high = (middle + 1, high) if message and message.at < cutoff else (low, middle)
    if low > first:
        await api.request(f"STREAM.PURGE.{stream}", {"seq": low})
