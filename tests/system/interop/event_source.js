// Prints the messages that an EventSource receives, across reconnects: event_source.js URL

import { EventSource } from "eventsource";

// The package's reconnection timer does not keep the process alive.
setInterval(() => {}, 60_000);

const source = new EventSource(process.argv[1]);
// The hub's "open" event has data, unlike the built-in "open" event of EventSource.
source.addEventListener("open", ({ data }) => data && console.log("open"));
source.onmessage = ({ data }) => console.log(JSON.parse(data).message);
