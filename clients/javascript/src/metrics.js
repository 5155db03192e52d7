/** The counters of a client, its subscriptions and its workers. They start at 0 and only increase. */
export class Metrics {
  /** HTTP requests sent, including retries. */
  requests = 0;
  /** Requests that repeated an earlier attempt. */
  retries = 0;
  /** Requests that got an error or no response, including those that were then retried. */
  requestErrors = 0;
  /** Switches to the next broker address. */
  failovers = 0;
  /** Messages that were acknowledged, including those of `put` and `delete`. */
  messagesProduced = 0;
  /** Messages that were rejected, or whose outcome is unknown, after all retries. */
  messagesFailed = 0;
  /** Messages that subscriptions and workers delivered to the application, including redeliveries. */
  messagesConsumed = 0;
  /** Connections that subscriptions lost. */
  disconnects = 0;
}
