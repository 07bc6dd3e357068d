// The tour of NATS (tests/brokers/tours.rs) with npm's nats. Arguments: the certificate, and the port of one server.
import { connect, headers } from "nats";

const [caFile, port] = process.argv.slice(1);
const login = (pass) => connect({ servers: `127.0.0.1:${port}`, user: "ann", pass, tls: { caFile }, reconnectTimeWait: 100 });
await login("wrong").catch((error) => console.log(error.code === "AUTHORIZATION_VIOLATION" ? "wrong password" : error));
const client = await login("correct-horse");
const iterate = (stream) => stream[Symbol.asyncIterator]();
const next = async (iterator) => (await iterator.next()).value;
const events = iterate(client.status());

async function event(type) {
  const one = await next(events);
  return one.type === type ? one : event(type);
}

client.publish("secret");
console.log((await event("error")).permissionContext.subject === "secret" ? "closed" : "open");
const subs = [client.subscribe("team.*"), client.subscribe("team.t", { queue: "g" })].map(iterate);
const unit = headers();
unit.set("unit", "C");
client.publish("team.t", "21", { headers: unit });
for (const sub of subs) {
  const message = await next(sub);
  console.log(message.subject, message.string(), message.headers.get("unit"));
}
const service = await client.services.add({ name: "twice", version: "1.0.0" });
service.addEndpoint("twice", { subject: "team.do.twice", handler: (_, request) => request.respond(request.string().repeat(2)) });
for (const subject of ["team.do.twice", "upper"]) {
  console.log((await client.request(subject, "hi", { timeout: 15000 })).string());
}
console.log("call\nkill");
await event("reconnect");
await client.flush();
console.log("moved");
console.log((await next(subs[0])).string());
await client.close();
