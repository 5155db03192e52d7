"""The queue worker.

Each queue has a `Receiver`, and a `Settler` that sends outcomes and renewals. `JobScheduler` decides which
jobs can start, a handler pool runs them, and `QueueWorker` coordinates these parts. All I/O runs on the I/O
thread, so a busy handler does not delay it.
"""
