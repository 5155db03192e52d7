"""A Kafka protocol client that shares no code with the broker or with any client library."""
