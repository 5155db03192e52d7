export { Altair } from "./altair.js";
export { AltairError } from "./error.js";
export { Message } from "./message.js";
export { Subscription } from "./subscription.js";
export { verifyWebhook, WebhookVerificationError } from "./webhook.js";
export { Reject, Retry } from "./worker/outcome.js";
export { QueueMessage } from "./worker/queue-message.js";
