// Runs the MQTT scenario of tests/e2e/brokers/libraries.rs with MQTT.js: tour_mqtt.js CERTIFICATE PORT SECOND_PORT
import { EventEmitter, on, once } from "node:events";
import { readFileSync } from "node:fs";
import mqtt from "mqtt";

const [certificate, firstPort, secondPort] = process.argv.slice(1);
const emitter = new EventEmitter();
const messages = on(emitter, "message");

async function connect(clientId, url, options) {
  const login = { ca: readFileSync(certificate), username: "ann", password: "correct-horse" };
  const session = { clientId, protocolVersion: 5, clean: false, properties: { sessionExpiryInterval: 300 } };
  const client = mqtt.connect(url, { ...login, ...session, reconnectPeriod: 0, ...options });
  client.on("message", (_topic, _payload, packet) => emitter.emit("message", packet));
  return [client, (await once(client, "connect"))[0].sessionPresent];
}

async function printNextMessage() {
  const [message] = (await messages.next()).value;
  console.log(`${message.topic} ${message.payload} ${message.qos} ${Number(message.retain)}`);
  return message;
}

const errorCode = (call) => call.catch((error) => String(error.packet?.granted?.[0] ?? error.code));
console.log("wrong password", await errorCode(connect("nobody", `mqtts://localhost:${firstPort}`, { password: "wrong" })));
const will = { topic: "team/will", payload: "gone", qos: 1 };
const [sensor] = await connect("sensor", `wss://localhost:${firstPort}/mqtt`, { will });
let [app, sessionPresent] = await connect("app", `mqtts://localhost:${firstPort}`);
const subscribeError = await errorCode(app.subscribeAsync("secret/#"));
console.log("denied", subscribeError, await errorCode(sensor.publishAsync("secret", "x", { qos: 1 })));
await sensor.publishAsync("team/state", "on", { qos: 1, retain: true });
await app.subscribeAsync("team/+", { qos: 2 });
await printNextMessage();
for (const qos of [0, 1, 2]) {
  await sensor.publishAsync("team/t", "21", { qos });
  await printNextMessage();
}
await sensor.subscribeAsync("$share/g/team/ask/#");
await app.publishAsync("team/ask/t", "?", { properties: { responseTopic: "team/answer" } });
await sensor.publishAsync((await printNextMessage()).properties.responseTopic, "22");
await printNextMessage();
sensor.end(true);
await printNextMessage();
for (const [step, port] of [["restart", firstPort], ["kill", secondPort]]) {
  // The SUBACK confirms that the hub has received all earlier acknowledgments.
  await app.subscribeAsync("team/none/a");
  await app.endAsync();
  // Prompts the Rust test to publish a message and to restart or kill the server. It writes a line when it is done.
  console.log(step);
  await once(process.stdin, "data");
  [app, sessionPresent] = await connect("app", `mqtts://localhost:${port}`);
  console.log(`session ${sessionPresent}`);
  await printNextMessage();
}
process.exit(0);
