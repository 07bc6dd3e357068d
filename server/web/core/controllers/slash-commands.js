// Runs the slash commands that the user enters in the composer.

/** @import { Connection } from "../connection.js" */
/** @import { CommandOutput } from "../conversations.js" */
/** @import { Commands, LoginArgs } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { DeliveryController } from "./delivery.js" */
/** @import { DraftController } from "./drafts.js" */
/** @import { Loaders, NavigationController } from "./navigation.js" */
/** @import { SessionController } from "./session.js" */

import { errorMessage } from "../../lib/format.js";
import { CHAT_COMMANDS, chooseAlert } from "../chat-commands.js";
import { findSpec, unquote, withCurrentChannel } from "../command-parser.js";
import { hasCode } from "../connection.js";
import { channelArgument, channelKey, invitationUrl, kindOf } from "../names.js";
import { describeOutcome } from "../responses.js";
import { messagesOf } from "../timeline.js";

/**
 * @typedef {Loaders & {
 *   session: SessionController, navigation: NavigationController, drafts: DraftController,
 *   delivery: DeliveryController
 * }} Controllers
 */

/** The pages that these commands open if they have no arguments. */
const PAGE_BY_COMMAND = new Map([
  ["oncall", "/?oncall"],
  ["policies", "/?oncall"],
  ["rotations", "/?oncall"],
]);
/** The commands that change who can be paged. */
const COVERAGE_COMMANDS = ["contact", "policy", "provider", "rotation"];

const HELP = {
  commands: CHAT_COMMANDS.map(({ name, usage, description }) => ({
    command: `/${name} ${usage.toLowerCase()}`,
    description,
  })),
  remark: "/help all lists the commands for scripts and administration.",
};

/**
 * Converts user input to a conversation key. A leading `#` is optional, except before `@`.
 * @param {string} text
 */
const toKey = (text) => text.replace(/^#(?!@)/, "");

/** @param {{ channel?: string }} record */
const withoutChannel = ({ channel: _, ...rest }) => rest;

/**
 * Removes the internal names of channels from a reply, and turns an invitation into its link and a
 * topic into a sentence.
 * @param {string} op
 * @param {CommandOutput["result"]} result
 */
function forDisplay(op, result) {
  switch (op) {
    case "msg":
      return withoutChannel(/** @type {Commands["msg"]["result"]} */ (result));
    case "topic": {
      const { topic } = /** @type {Commands["topic"]["result"]} */ (result);
      return topic
        ? `The topic is: ${topic}`
        : "There is no topic. To set one, type it after /topic.";
    }
    case "people":
    case "profile": {
      const reply = /** @type {Commands["people"]["result"]} */ (result);
      return { ...reply, people: reply.people.map(withoutChannel) };
    }
    case "conversation":
    case "conversations": {
      const { conversations } = /** @type {Commands["conversations"]["result"]} */ (result);
      const rows = conversations?.map(({ with: peer, ...info }) =>
        peer ? { ...info, channel: `@${peer}` } : info,
      );
      return rows ? { conversations: rows } : result;
    }
    case "invite": {
      const reply = /** @type {Commands["invite"]["result"]} */ (result);
      return reply.token ? { ...reply, url: invitationUrl(reply) } : result;
    }
    default:
      return result;
  }
}

export class SlashCommandController {
  #store;
  #connection;
  #controllers;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {Controllers} controllers
   */
  constructor(store, connection, controllers) {
    this.#store = store;
    this.#connection = connection;
    this.#controllers = controllers;
  }

  /**
   * Runs a command. On failure, displays the error and restores the line to the draft.
   * @param {string} line The input without its leading slash.
   */
  async run(line) {
    const [verb = "", ...words] = line.split(" ");
    const text = words.join(" ").trim();
    // The user may open another conversation before the hub replies.
    const { current } = this.#store.state;
    try {
      if (!(await this.#runLocal(verb.toLowerCase(), text))) await this.#runOnHub(line, verb, text);
    } catch (error) {
      this.#addOutput({ command: verb, error: errorMessage(error) }, current);
      this.#controllers.drafts.restoreCommand(current.key, `/${line}`);
    }
  }

  /**
   * Runs `verb` if the client implements it. Returns `false` if the command must go to the hub.
   * @param {string} verb
   * @param {string} text The arguments.
   */
  async #runLocal(verb, text) {
    const store = this.#store;
    const { navigation, session, sync } = this.#controllers;
    const { usage = "" } = findSpec(CHAT_COMMANDS, verb) ?? {};
    if (!text && /^\w/.test(usage)) {
      throw new Error(`Something is missing. Type /${verb} ${usage.toLowerCase()}`);
    }

    if (verb === "ack" && !this.#isJob(text)) await this.#acknowledge(text);
    else if (verb === "help" && !text) this.#addOutput({ command: verb, result: HELP });
    else if (verb === "help" && text === "all") await this.#runOnHub(verb, verb, "");
    else if (verb === "query" || verb === "dm") this.#openDirect(text);
    else if (verb === "go" && text) navigation.open(toKey(unquote(text)));
    else if (verb === "mute") sync.toggleMute();
    else if (verb === "away") await this.#setAway(text);
    else if (verb === "search") store.emit("showSearch", text);
    else if (verb === "keys") store.emit("showSettings", "shortcuts");
    else if (verb === "password" && store.state.user.account)
      store.emit("showSettings", "password");
    else if (verb === "password") session.promptLogin();
    else return false;
    return true;
  }

  /**
   * Whether the argument of `/ack` names a job from a work queue, and not an alert.
   * @param {string} name
   */
  #isJob(name) {
    const messages = [...this.#store.state.conversations.values()].flatMap((it) => messagesOf(it));
    return messages.some(({ delivery }) => delivery === name);
  }

  /** @param {string} name See {@link chooseAlert}. */
  async #acknowledge(name) {
    const { delivery } = this.#controllers;
    const { state } = this.#store;
    const { channel } = state.current;
    const { alerts, restricted } = await delivery.fetchOpenAlerts();
    const pagedIds = state.delivery.pages.map(({ alert_id }) => alert_id);
    const chosen = chooseAlert(alerts, name, { channel, pagedIds, restricted });

    const reply = await delivery.changeAlert({
      action: "ack",
      channel: chosen.channel,
      alert_id: chosen.id,
    });
    this.#addOutput({ command: "ack", result: describeOutcome(state, "ack", [reply]).text });
  }

  /** @param {string} text A name. Whatever follows it becomes the draft. */
  #openDirect(text) {
    const [name = "", ...words] = text.split(" ");
    this.#controllers.navigation.open(`@${name.replace(/^@/, "")}`);
    this.#controllers.drafts.add(this.#store.state.current.key, { text: words.join(" ") });
  }

  /** @param {string} text Empty if the user is back. */
  async #setAway(text) {
    await this.#connection.requestUntyped("welcome", { text });
    const result = text ? `You are away: ${text}\nType /away when you are back.` : "You are back.";
    this.#addOutput({ command: "away", result });
    this.#controllers.subscriptions.refreshDetails();
  }

  /**
   * @param {string} line
   * @param {string} verb The first word of `line`.
   * @param {string} text The rest of `line`.
   */
  async #runOnHub(line, verb, text) {
    const { navigation, session, subscriptions } = this.#controllers;
    const { commands, current } = this.#store.state;
    const channel = kindOf(current.key) === "channel" ? channelArgument(current.key) : undefined;
    const { op, args } = await this.#parse(withCurrentChannel(line.trimEnd(), commands, channel));

    const page = PAGE_BY_COMMAND.get(op);
    if (page && !Object.keys(args).length) return navigation.navigate(page);

    // These commands also change the client's state, so they cannot simply be forwarded.
    if (op === "subscribe") return this.#subscribe(args);
    if (op === "watch") throw new Error("This page already watches for changes.");
    if (op === "login") {
      // The first argument is a token, unless a password follows.
      const { token, password } = /** @type {LoginArgs} */ (args);
      return session.logIn(
        password ? { name: String(token), password } : { token: String(token ?? "") },
      );
    }
    if (op === "unsubscribe") {
      const channels = Array.isArray(args.channels) ? args.channels : [current.key];
      for (const name of channels) navigation.leave(toKey(name));
      return;
    }

    // `/welcome` without text clears the away message. Its alias `/motd` never clears it.
    if (op === "welcome" && !text && verb !== "motd") args.text = "";
    const result = await this.#connection.requestUntyped(op, args);
    if (op === "name" && args.name) {
      session.setName(/** @type {Commands["name"]["result"]} */ (result).name);
    } else {
      this.#addOutput({ command: op, result: forDisplay(op, result) }, current);
    }
    subscriptions.refreshDetails();
    if (COVERAGE_COMMANDS.includes(op)) this.#controllers.delivery.refresh({ isComplete: true });
  }

  /**
   * Has the hub translate a line into a JSON command.
   * @param {string} line
   */
  async #parse(line) {
    try {
      return await this.#connection.request("parse", { line });
    } catch (error) {
      if (!hasCode(error, "bad-command")) throw error;
      throw new Error(`${errorMessage(error)}\nTo start a message with a slash, type //.`);
    }
  }

  /** @param {{ channels?: string[], since?: string, ack?: string }} args */
  async #subscribe({ channels = [], since, ...options }) {
    const { ack, ...others } = options;
    // Other code tests whether `ack` is set.
    const group = ack === "off" || ack === "false" ? others : options;
    const { navigation, sync } = this.#controllers;
    for (const channel of channels) {
      const conversation = this.#store.conversations.getOrCreate(
        channelKey(channel.replace(/^#/, "")),
      );
      if (Object.keys(group).length) conversation.group = group;
      if (since) {
        conversation.lastId = since;
        conversation.lastDurableId = undefined;
      }
      await sync.rejoin(conversation);
      navigation.open(conversation.key);
    }
  }

  /** @param {Pick<CommandOutput, "command" | "result" | "error">} output */
  #addOutput(output, conversation = this.#store.state.current) {
    this.#store.conversations.addOutput(conversation, output, Date.now());
    if (conversation === this.#store.state.current) this.#controllers.history.showLatest();
    this.#store.notify();
  }
}
