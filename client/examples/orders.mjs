// Publishes and consumes orders, without loss or repetition when this program or the hub restarts.
//
//     node orders.mjs publish order-17 'Two pizzas'
//     node orders.mjs consume
//
// Reads HUBBUB_SERVER and HUBBUB_TOKEN. Needs Node.js 26 or later, and no packages.

import { DatabaseSync } from "node:sqlite";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {object} HubEvent
 * @property {string} event
 * @property {string} id
 * @property {string} [sequence_id]
 * @property {string} message
 * @property {{ url: string }} [attachment]
 */

const { HUBBUB_SERVER: SERVER = "127.0.0.1:7411", HUBBUB_TOKEN: TOKEN } = process.env;
const CHANNEL_URL = new URL(
  SERVER.includes("://") ? `${SERVER}/orders` : `http://${SERVER}/orders`,
);
/** @type {Record<string, string>} */
const LOGIN = TOKEN ? { Authorization: `Bearer ${TOKEN}` } : {};
/** A stream has a keepalive every 45 s, so a longer silence means that the connection is dead. */
const TIMEOUT_MS = 60_000;

/** An answer that the hub would give again. */
class Refusal extends Error {}

/** @param {Response} response */
async function checkStatus(response) {
  const { ok, status } = response;
  if (ok) return;
  const message = `status ${status}: ${await response.text()}`;
  throw status < 500 && ![408, 429].includes(status) ? new Refusal(message) : new Error(message);
}

/**
 * Waits a second, or throws if the hub would refuse the request again.
 * @param {unknown} error
 */
async function waitToRetry(error) {
  if (error instanceof Refusal) throw error;
  console.error(`retrying: ${(error instanceof Error && error.cause) || error}`);
  await sleep(1000);
}

/**
 * Resolves when the hub has saved the order. If in doubt, call it again with the same key.
 * @param {string} key
 * @param {string} text
 */
async function publish(key, text) {
  // The hub drops a repeated idempotency key for two minutes. The sequence ID reaches the
  // consumer, which drops any other repetition.
  const headers = new Headers({ ...LOGIN, "Idempotency-Key": key, "Sequence-ID": key });
  while (true) {
    try {
      const signal = AbortSignal.timeout(TIMEOUT_MS);
      const options = { method: "PUT", headers, body: text, signal };
      // Following a redirect to a proxy's login page would seem like a success.
      await checkStatus(await fetch(CHANNEL_URL, { ...options, redirect: "manual" }));
      return;
    } catch (error) {
      await waitToRetry(error);
    }
  }
}

/**
 * Returns the text of a message. The hub stores one of more than 32 KiB as a file.
 * @param {HubEvent} event
 * @param {AbortSignal} signal
 */
async function readText({ message, attachment }, signal) {
  if (message !== "You received a file" || !attachment) return message;
  const name = attachment.url.split("/").at(-1);
  const response = await fetch(new URL(`file/${name}`, CHANNEL_URL), { signal });
  await checkStatus(response);
  return response.text();
}

/**
 * Yields each message after the ID `since`, and reconnects forever.
 * @param {string} since
 * @returns {AsyncGenerator<HubEvent>}
 */
async function* subscribe(since) {
  while (true) {
    const silence = new AbortController();
    using timer = setTimeout(() => silence.abort(), TIMEOUT_MS);
    try {
      const url = `${CHANNEL_URL}/json?since=${since}`;
      const response = await fetch(url, { headers: LOGIN, signal: silence.signal });
      await checkStatus(response);
      let partialLine = "";
      for await (const chunk of response.body?.pipeThrough(new TextDecoderStream()) ?? []) {
        timer.refresh();
        const lines = (partialLine + chunk).split("\n");
        partialLine = lines.pop() ?? "";
        for (const line of lines) {
          /** @type {HubEvent} */
          const event = JSON.parse(line);
          if (event.event === "message") {
            yield { ...event, message: await readText(event, silence.signal) };
            since = event.id;
          } else if (["gap", "error"].includes(event.event)) {
            console.error(`${event.event}: ${event.message}`);
          }
        }
      }
      throw new Error("the stream has ended");
    } catch (error) {
      await waitToRetry(error);
    }
  }
}

/**
 * Does the work for one order, in the transaction that saves the consumer's place.
 *
 * What it writes to `db` happens exactly once. Anything else, such as printing, happens again if
 * the program dies before the commit.
 * @param {DatabaseSync} db
 * @param {string} key
 * @param {string} text
 */
function handle(db, key, text) {
  db.prepare("INSERT INTO orders VALUES (?, ?)").run(key, text);
  console.log("%s %s", key, text);
}

/** Handles each order, starting after the last one in `orders.db`. */
async function consume() {
  using db = new DatabaseSync("orders.db", { timeout: 5000 });
  db.exec("CREATE TABLE IF NOT EXISTS orders (key TEXT, text TEXT)");
  db.exec("CREATE TABLE IF NOT EXISTS handled (key TEXT PRIMARY KEY, id TEXT)");
  const last = db.prepare("SELECT id FROM handled ORDER BY rowid DESC LIMIT 1").get();
  for await (const { id, sequence_id: key = id, message } of subscribe(`${last?.id ?? "all"}`)) {
    db.exec("BEGIN");
    const added = db.prepare("INSERT OR IGNORE INTO handled VALUES (?, ?)").run(key, id);
    if (added.changes) handle(db, key, message);
    db.exec("COMMIT");
  }
}

const [command, key, text] = process.argv.slice(2);
if (command === "publish" && key && text) await publish(key, text);
else if (command === "consume") await consume();
else {
  console.error("usage: orders.mjs publish KEY TEXT | consume");
  process.exitCode = 1;
}
