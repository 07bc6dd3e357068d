// The content of an empty conversation: example commands, or the start page's channel list.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { ChannelInfo } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/dom.js" */

import { quote } from "../../core/command-parser.js";
import { channelKey, kindOf, nameOf, urlOf } from "../../core/names.js";
import { el, linkButton } from "../../lib/dom.js";
import { pluralize } from "../../lib/format.js";

const MAX_CHANNELS = 200;
const DEFAULT_PORT = "7411";

/** @param {string} text */
const code = (text) => el("code", {}, text);

/** @param {string} word */
const shellQuote = (word) =>
  /^[\p{L}\p{N}_~.:=+@%/-]+$/u.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

/**
 * @param {string} title
 * @param {string} text
 * @param {Child} [extra]
 */
function renderIntro(title, text, extra) {
  const content = el("div", { class: "content" }, el("h2", {}, title), el("p", {}, text), extra);
  return el("li", { class: "message" }, content);
}

/**
 * @param {string} program
 * @param {string} command
 * @param {...Child} hint
 */
function renderExample(program, command, ...hint) {
  const copyButton = linkButton("Copy", async () => {
    await navigator.clipboard.writeText(command);
    copyButton.textContent = "Copied";
  });
  const example = el("div", { class: "example" }, code(command), copyButton);
  return el(
    "li",
    { class: "message" },
    el("b", { class: "sender bot" }, program),
    el("div", { class: "content" }, example, el("p", {}, ...hint)),
  );
}

/**
 * Renders commands that publish to `channel`. They use this page's host name, so that they work
 * from the user's machine.
 * @param {string} channel
 * @param {string} port The port of the hub's text protocol.
 * @param {string} [account] The account that the commands must authenticate as, if any.
 */
function renderExamples(channel, port, account) {
  const { hostname, host, origin, protocol } = location;
  const isPlainHttp = protocol === "http:";
  const isLoopback = /^(localhost|127\.0\.0\.1|\[::1\])$/.test(hostname);
  const isDefaultServer = isLoopback && isPlainHttp && port === DEFAULT_PORT;
  const serverOption = isDefaultServer ? "" : `--server ${shellQuote(origin)} `;
  const publishCommand = `hubbub ${serverOption}pub ${shellQuote(channel)}`;
  const url = `${isPlainHttp ? host : origin}/${channel.replace(/[ %/]/g, encodeURIComponent)}`;

  const authorization = account ? '-H "Authorization: Bearer $TOKEN" ' : "";
  const tokenHint = [
    "Set ",
    code("TOKEN"),
    " to a token from ",
    code(`/token create ${account}`),
    ". ",
  ];
  const loginHint = ["Run ", code(`hubbub login ${shellQuote(origin)}`), " first. "];

  const curl = renderExample(
    "curl",
    `curl ${authorization}-d "Hello from curl" ${shellQuote(url)}`,
    ...(account ? tokenHint : []),
    "Add ",
    code('-H "Priority: high"'),
    " to highlight the message, or ",
    code('-H "Title: db1"'),
    " to set a title.",
  );
  const netcat = renderExample(
    "nc",
    `echo publish ${shellQuote(quote(channel))} Hello from nc | nc -q1 ${hostname} ${port}`,
    "For an interactive session, run ",
    code(`nc ${hostname} ${port}`),
    " and enter ",
    code(`subscribe ${quote(channel)}`),
    ".",
  );
  const cli = renderExample(
    "hubbub",
    `${publishCommand} "Hello from a script"`,
    ...(account ? loginHint : []),
    "To publish a program's output, use a pipe: ",
    code(`make | ${publishCommand}`),
  );
  return isPlainHttp && !account ? [curl, netcat, cli] : [curl, cli];
}

/** @param {readonly Readonly<ChannelInfo>[]} channels */
function renderChannelList(channels) {
  const links = channels
    .toSorted((a, b) => b.subscribers - a.subscribers || a.name.localeCompare(b.name))
    .slice(0, MAX_CHANNELS)
    .map(({ name, topic, subscribers }) =>
      el(
        "a",
        { href: urlOf(channelKey(name)) },
        el("b", {}, name),
        el("span", {}, topic),
        el("small", {}, subscribers > 0 && pluralize(subscribers, "subscriber")),
      ),
    );
  return el("div", { class: "channel-list" }, ...links);
}

/** @param {ReadonlyState} state */
export function renderEmptyState({ current, serverAddresses, availableChannels, user }) {
  if (current.error || !serverAddresses) return [];
  if (!current.key) {
    const hint = "You can join more later with the + button in the sidebar.";
    return [renderIntro("Join a channel", hint, renderChannelList(availableChannels ?? []))];
  }

  const name = nameOf(current.key);
  const port = serverAddresses[0]?.split(":").at(-1) ?? DEFAULT_PORT;
  switch (kindOf(current.key)) {
    case "direct":
      return [renderIntro("No messages yet", `Messages that you send here go only to ${name}.`)];
    case "pattern":
      return [
        renderIntro("No messages yet", `Messages from channels matching ${name} appear here.`),
      ];
    default:
      return [
        renderIntro(
          "Send your first message",
          `You are subscribed to ${name}. Publish from a terminal, and the message appears here.`,
        ),
        ...renderExamples(name, port, user.account),
        el("li", { class: "divider new" }, el("span", {}, "Waiting for messages")),
      ];
  }
}
