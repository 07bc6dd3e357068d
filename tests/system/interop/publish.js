// Publishes with the ntfy npm package, and prints the replies: publish.js URL FILE [NAME PASSWORD]

import { NtfyClient } from "ntfy";

const [, server, file, username, password] = process.argv;
const client = new NtfyClient({ server, topic: "ops", authorization: username && { username, password } });
const actions = [
  { type: "view", label: "Open", url: "https://door.example/", clear: true },
  { type: "http", label: "Close", url: "https://door.example/close", method: "PUT", headers: { "X-Why": "cold" } },
];
const fields = { title: "Door", priority: 4, tags: ["door", "warning"], actions };
for (const message of [{ ...fields, message: "It is open" }, { fileAttachment: file }]) {
  console.log(JSON.stringify(await client.publish(message)));
}
