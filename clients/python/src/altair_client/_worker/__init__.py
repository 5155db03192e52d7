"""The queue worker.

`QueueWorker` receives messages, `JobScheduler` decides which can start, a handler pool runs them, and
`Settler` sends outcomes and renewals. All I/O runs on the I/O thread, so a busy handler does not delay it.
"""
