// The tour of MQTT (tests/brokers/tours.rs) with npm's mqtt. Arguments: the certificate, and the ports of two servers.
import { EventEmitter, on, once } from "node:events";
import { readFileSync } from "node:fs";
import mqtt from "mqtt";

const [certificate, first, second] = process.argv.slice(1);
const all = new EventEmitter();
const messages = on(all, "message");

async function connect(clientId, url, more) {
  const login = { ca: readFileSync(certificate), username: "ann", password: "correct-horse" };
  const session = { clientId, protocolVersion: 5, clean: false, properties: { sessionExpiryInterval: 300 } };
  const client = mqtt.connect(url, { ...login, ...session, reconnectPeriod: 0, ...more });
  client.on("message", (_topic, _payload, packet) => all.emit("message", packet));
  return [client, (await once(client, "connect"))[0].sessionPresent];
}

async function show() {
  const [message] = (await messages.next()).value;
  console.log(`${message.topic} ${message.payload} ${message.qos} ${Number(message.retain)}`);
  return message;
}

const code = (call) => call.catch((error) => String(error.packet?.granted?.[0] ?? error.code));
console.log("wrong password", await code(connect("nobody", `mqtts://localhost:${first}`, { password: "wrong" })));
const will = { topic: "team/will", payload: "gone", qos: 1 };
const [sensor] = await connect("sensor", `wss://localhost:${first}/mqtt`, { will });
let [app, wasThere] = await connect("app", `mqtts://localhost:${first}`);
console.log("closed", await code(app.subscribeAsync("secret/#")), await code(sensor.publishAsync("secret", "x", { qos: 1 })));
await sensor.publishAsync("team/state", "on", { qos: 1, retain: true });
await app.subscribeAsync("team/+", { qos: 2 });
await show();
for (const qos of [0, 1, 2]) {
  await sensor.publishAsync("team/t", "21", { qos });
  await show();
}
await sensor.subscribeAsync("$share/g/team/ask/#");
await app.publishAsync("team/ask/t", "?", { properties: { responseTopic: "team/answer" } });
await sensor.publishAsync((await show()).properties.responseTopic, "22");
await show();
sensor.end(true);
await show();
for (const [step, port] of [["restart", first], ["kill", second]]) {
  // Once this is answered, the hub has all acknowledgements.
  await app.subscribeAsync("team/none/a");
  await app.endAsync();
  console.log(step);
  await once(process.stdin, "data");
  [app, wasThere] = await connect("app", `mqtts://localhost:${port}`);
  console.log(`session ${wasThere}`);
  await show();
}
process.exit(0);
