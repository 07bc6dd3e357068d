// Runs the NATS scenario of tests/e2e/brokers/libraries.rs with the nats npm package: tour_nats.js CERTIFICATE PORT
import { connect, headers } from "nats";

const [caFile, port] = process.argv.slice(1);
const login = (pass) => connect({ servers: `127.0.0.1:${port}`, user: "ann", pass, tls: { caFile }, reconnectTimeWait: 100 });
await login("wrong").catch((error) => console.log(error.code === "AUTHORIZATION_VIOLATION" ? "wrong password" : error));
const client = await login("correct-horse");
const iterate = (stream) => stream[Symbol.asyncIterator]();
const next = async (iterator) => (await iterator.next()).value;
const events = iterate(client.status());

async function waitForStatus(type) {
  const status = await next(events);
  return status.type === type ? status : waitForStatus(type);
}

client.publish("secret");
console.log((await waitForStatus("error")).permissionContext.subject === "secret" ? "denied" : "allowed");
const subs = [client.subscribe("team.*"), client.subscribe("team.t", { queue: "g" })].map(iterate);
const unitHeaders = headers();
unitHeaders.set("unit", "C");
client.publish("team.t", "21", { headers: unitHeaders });
for (const sub of subs) {
  const message = await next(sub);
  console.log(message.subject, message.string(), message.headers.get("unit"));
}
const service = await client.services.add({ name: "twice", version: "1.0.0" });
service.addEndpoint("twice", { subject: "team.do.twice", handler: (_, request) => request.respond(request.string().repeat(2)) });
for (const subject of ["team.do.twice", "upper"]) {
  console.log((await client.request(subject, "hi", { timeout: 15000 })).string());
}
// These lines prompt the Rust test to call the `twice` service, and then to kill this client's server.
console.log("call");
console.log("kill");
await waitForStatus("reconnect");
await client.flush();
// The client has reconnected to the other server. This line prompts the Rust test to publish a message.
console.log("moved");
console.log((await next(subs[0])).string());
await client.close();
