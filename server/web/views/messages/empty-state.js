// The content of an empty conversation: example commands, or the start page's channel list.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { Child } from "../../lib/dom.js" */

import { partitionChannels } from "../../core/channels.js";
import { quote } from "../../core/command-parser.js";
import { channelKey, kindOf, nameOf, urlOf } from "../../core/names.js";
import { fullName } from "../../core/people.js";
import { el, linkButton } from "../../lib/dom.js";
import { pluralize } from "../../lib/format.js";
import { channelIcon } from "../labels.js";

const MAX_CHANNELS = 20;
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

/**
 * Lists people's channels, and links to the channel browser for all others.
 * @param {ReadonlyState} state
 */
function renderChannelList(state) {
  const { team, machine } = partitionChannels(state);
  const total = team.length + machine.length;
  const links = (total <= MAX_CHANNELS ? [...team, ...machine] : team)
    .slice(0, MAX_CHANNELS)
    .map(({ name, topic, followers, private: isPrivate }) =>
      el(
        "a",
        { href: urlOf(channelKey(name)) },
        el("b", { class: "label" }, channelIcon(isPrivate), el("bdi", {}, name)),
        el("span", {}, topic),
        el("small", {}, followers ? pluralize(followers, "person", "people") : ""),
      ),
    );
  const browse = el("a", { href: "/?channels" }, `Browse all ${pluralize(total, "channel")}`);
  return el(
    "div",
    {},
    el("div", { class: "channel-list" }, ...links),
    links.length < total && el("p", { class: "browse" }, browse),
  );
}

/** @param {ReadonlyState} state */
export function renderEmptyState(state) {
  const { current, serverAddresses, user } = state;
  if (current.error || !serverAddresses) return [];
  if (!current.key) {
    const hint = "The channels that you join appear in the sidebar.";
    return [renderIntro("Join a channel", hint, renderChannelList(state))];
  }

  const name = nameOf(current.key);
  const port = serverAddresses[0]?.split(":").at(-1) ?? DEFAULT_PORT;
  switch (kindOf(current.key)) {
    case "direct":
      return [
        renderIntro(
          "No messages yet",
          `Messages that you send here go only to ${fullName(state, name)}.`,
        ),
      ];
    case "pattern":
      return [
        renderIntro("No messages yet", `Messages from channels matching ${name} appear here.`),
      ];
    default:
      if (current.isPrivate) {
        const text = `Only the members of ${name} and the hub's admins can read this channel.`;
        return [renderIntro("No messages yet", text)];
      }
      if (user.account && !state.isAdmin) {
        const examples = el(
          "details",
          {},
          el("summary", {}, "Publish from a script"),
          el("ul", {}, ...renderExamples(name, port, user.account)),
        );
        return [renderIntro("No messages yet", "Type below to send the first one.", examples)];
      }
      return [
        renderIntro(
          "Send your first message",
          `Type it below, or publish to ${name} from a terminal.`,
        ),
        ...renderExamples(name, port, user.account),
        el("li", { class: "divider new" }, el("span", {}, "Waiting for messages")),
      ];
  }
}
