"""Find the sent messages that never took effect, and deliver them again.

`compare` looks each sent row up in an inbox. `candidates` keeps those without a record on disk,
`in_flight` asks the broker about them, and `repair` stores the rest in the consumer's inbox.
"""
