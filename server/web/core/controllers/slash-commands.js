// Runs the slash commands that the user enters in the composer.

/** @import { Connection } from "../connection.js" */
/** @import { CommandOutput } from "../conversations.js" */
/** @import { Commands, Credentials, SubscribeArgs } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { DeliveryController } from "./delivery.js" */
/** @import { MessageController } from "./messages.js" */
/** @import { Loaders, NavigationController } from "./navigation.js" */
/** @import { SessionController } from "./session.js" */

import { errorMessage } from "../../lib/format.js";
import { describeMissingArgument, parseCommand, unquote } from "../command-parser.js";
import { hasCode } from "../connection.js";
import { channelArgument, channelKey, invitationUrl, kindOf } from "../names.js";

/**
 * @typedef {Loaders & {
 *   session: SessionController, navigation: NavigationController, messages: MessageController,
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

/**
 * Converts user input to a conversation key. A leading `#` is optional, except before `@`.
 * @param {string} text
 */
const toKey = (text) => text.replace(/^#(?!@)/, "");

/** @param {{ channel?: string }} record */
const withoutChannel = ({ channel: _, ...rest }) => rest;

/**
 * Removes the internal names of channels from a reply, and turns an invitation into its link.
 * @param {string} op
 * @param {CommandOutput["result"]} result
 */
function forDisplay(op, result) {
  switch (op) {
    case "msg":
      return withoutChannel(/** @type {Commands["msg"]["result"]} */ (result));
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
    if (this.#runLocal(verb, text)) return;
    try {
      await this.#runOnHub(line, verb, text);
    } catch (error) {
      this.#addOutput({ command: verb, error: errorMessage(error) });
      this.#controllers.messages.restoreDraft(this.#store.state.current, `/${line}`);
    }
  }

  /**
   * Runs `verb` if the client implements it. Returns `false` if the command must go to the hub.
   * @param {string} verb
   * @param {string} text The arguments.
   */
  #runLocal(verb, text) {
    const store = this.#store;
    const { navigation, session, sync } = this.#controllers;
    if ((verb === "query" || verb === "dm") && text) navigation.open(`@${text.replace(/^@/, "")}`);
    else if (verb === "go" && text) navigation.open(toKey(unquote(text)));
    else if (verb === "mute") sync.toggleMute();
    else if (verb === "away") this.run(`welcome ${text}`);
    else if (verb === "search") store.emit("showSearch", text);
    else if (verb === "keys") store.emit("showSettings", "shortcuts");
    else if (verb === "password" && store.state.user.account)
      store.emit("showSettings", "password");
    else if (verb === "password") session.promptLogin();
    else return false;
    return true;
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
    const { op, args, spec } = parseCommand(line, commands, channel);

    const page = PAGE_BY_COMMAND.get(op);
    if (page && !Object.keys(args).length) return navigation.navigate(page);

    // These commands also change the client's state, so they cannot simply be forwarded.
    if (op === "subscribe") return this.#subscribe(args);
    if (op === "login") return session.logIn(/** @type {Credentials} */ (args));
    if (op === "unsubscribe") {
      const channels = Array.isArray(args.channels) ? args.channels : [current.key];
      for (const name of channels) navigation.leave(toKey(name));
      return;
    }

    // `/welcome` without text clears the away message. Its alias `/motd` never clears it.
    if (op === "welcome" && !text && verb !== "motd") args.text = "";
    const result = await this.#connection.requestUntyped(op, args).catch((error) => {
      const usage = hasCode(error, "bad-argument") && describeMissingArgument(spec, args);
      throw usage ? new Error(usage) : error;
    });
    if (op === "name" && args.name) {
      session.setName(/** @type {Commands["name"]["result"]} */ (result).name);
    } else {
      this.#addOutput({ command: op, result: forDisplay(op, result) });
    }
    subscriptions.refreshDetails();
    if (COVERAGE_COMMANDS.includes(op)) this.#controllers.delivery.refresh({ isComplete: true });
  }

  /** @param {SubscribeArgs} args */
  async #subscribe({ channels = [], since, ...group }) {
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
  #addOutput(output) {
    this.#store.conversations.addOutput(this.#store.state.current, output, Date.now());
    this.#controllers.history.showLatest();
  }
}
