// Runs npm's `oidc-provider`. Prints its issuer, reads the hub's URL, and prints "ready".
//
// Its login form accepts any password. `ann` is in the group `ops`, `bob` in `staff`, and others in
// none. Names and groups are only in the user info.

import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const GROUPS = { ann: ["ops"], bob: ["staff"] };

// The provider prints notices, which the test must not read.
console.info = console.warn;

const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
// The name makes it another site than the hub.
const issuer = `http://localhost:${server.address().port}`;
console.log(issuer);
const [hub] = await once(process.stdin, "data");

const provider = new Provider(issuer, {
  clients: [
    {
      client_id: "hubbub",
      client_secret: "hush-hush",
      redirect_uris: [`${String(hub).trim()}/v1/sso/callback`],
    },
  ],
  pkce: { required: () => true },
  claims: { openid: ["sub"], profile: ["preferred_username"], groups: ["groups"] },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, preferred_username: sub, groups: GROUPS[sub] }),
  }),
});
server.on("request", provider.callback());
console.log("ready");
