"""Handle the messages that wait in the consumer's database."""
