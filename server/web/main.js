// The entry point of the web client.

import { createApp } from "./core/app.js";
import { ignoreImeKeys } from "./lib/dom.js";
import { Shell } from "./views/shell.js";

ignoreImeKeys();
const app = createApp(/** @returns {boolean} */ () => shell.messageList.showsLatest);
const shell = new Shell(app.context);
app.start();
