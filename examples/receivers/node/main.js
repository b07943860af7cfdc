// Records a payment, or queues a survey or a reminder, once for each event. See docs/guides/receiving.md.
"use strict";

const http = require("node:http");
const { buffer } = require("node:stream/consumers");
const { Pool } = require("pg");
const receiver = require("./receiver");

const MAX_BODY = 32 << 20;
const pool = new Pool({ connectionString: process.env.DATABASE_URL }).on("error", console.error);

function pay(connection, event) {
  return connection.query("INSERT INTO payments VALUES ($1, $2)", [event.id, event.data.cents]);
}

// Writes to an outbox table, because a transaction can't undo an email.
function queueMail(template) {
  return (connection, event) => connection.query("INSERT INTO mail_outbox VALUES ($1, $2)", [event.id, template]);
}

// A handler's name is stored with the marks, so keep the name even if the path changes.
const handlers = new Map([
  ["/", { name: "payment", process: pay }],
  ["/survey", { name: "survey", process: queueMail("survey") }],
  ["/remind", { name: "reminder", process: queueMail("reminder") }],
]);

async function receive(request) {
  const handler = handlers.get(request.url.split("?")[0]);
  if (!handler) return 404;
  if (Number(request.headers["content-length"] ?? Infinity) > MAX_BODY) return 413;
  const body = await buffer(request);
  let events;
  try {
    events = receiver.verify(process.env.WEBHOOK_SECRET, request.headers, body);
  } catch (error) {
    console.error(error.message);
    return 401;
  }
  const connection = await pool.connect();
  try {
    for (const event of events) await receiver.once(connection, handler.name, event, handler.process);
  } finally {
    connection.release();
  }
  return 204;
}

const server = http.createServer(async (request, response) => {
  response.statusCode = await receive(request).catch((error) => {
    console.error(error.message);
    return 500;
  });
  response.end();
});
server.listen(process.env.PORT, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
