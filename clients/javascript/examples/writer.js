// An HTTP service that produces the messages that are posted to it. Run `node writer.js`, then:
//   curl localhost:3001/orders -d '{"key":"customer-7","value":{"cakes":1}}'
//   curl localhost:3001/orders -d '[{"value":"two coffees"},{"value":"one cake"}]'

import http from "node:http";

import { Altair, AltairError } from "altair-client";

const port = Number(process.env.PORT ?? 3001);
const altair = new Altair((process.env.ALTAIR_HTTP ?? "http://localhost:8080").split(","));
const MAX_BODY_LENGTH = 1 << 20;

const server = http.createServer(async (request, response) => {
  const respond = (/** @type {number} */ status, /** @type {object} */ body) => {
    response.writeHead(status, { "content-type": "application/json" });
    response.end(`${JSON.stringify(body)}\n`);
  };
  if (request.method !== "POST")
    return respond(405, { error: `POST messages to /TOPIC, such as localhost:${port}/orders` });
  try {
    const topic = decodeURIComponent((request.url ?? "/").slice(1));
    const payload = JSON.parse(await readBody(request));
    respond(
      200,
      Array.isArray(payload)
        ? await altair.produceBatch({ topic, messages: payload })
        : await altair.produce({ topic, ...payload }),
    );
  } catch (error) {
    const { message } = /** @type {Error} */ (error);
    if (error instanceof AltairError)
      respond(error.status || 503, { error: message, code: error.code, hint: error.hint });
    else respond(400, { error: message });
  }
});

/** @param {http.IncomingMessage} request */
async function readBody(request) {
  let text = "";
  for await (const chunk of request.setEncoding("utf8")) {
    text += chunk;
    if (text.length > MAX_BODY_LENGTH) throw new Error("the request body is too large");
  }
  return text;
}

// Shut down gracefully: requests in flight still get their responses.
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => server.close());
server.listen(port, "localhost", () => console.log(`accepting messages at http://localhost:${port}/TOPIC`));
