// The hub's channel list, retained values, and the settings and members of channels.

/** @import { Changes } from "../changes.js" */
/** @import { MessageHeaders } from "../../lib/sanitize.js" */
/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { ChannelInfo, MembersReply } from "../protocol.js" */
/** @import { HubEvent, Request } from "../events.js" */
/** @import { State, Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */

import { errorMessage, formatBytes } from "../../lib/format.js";
import { sanitize } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { mentionedChannels, parseRetention, TEAM_RETENTION } from "../channels.js";
import { hasCode } from "../connection.js";
import { changesToSave } from "../edits.js";
import { channelArgument, channelKey, kindOf, nameOf } from "../names.js";
import { foldName } from "../people.js";

/**
 * @typedef {object} ChannelData
 * @property {string | null} error Why the channel list could not be loaded.
 * @property {boolean} isTruncated Whether the hub has more channels than it listed.
 * @property {boolean} wantsAll Whether a view has needed all channels. Until then, the list has
 *   those of people and a sample of the others.
 * @property {number} omitted The number of channels that the sample has left out.
 * @property {Map<string, string>} values Retained values on one line, by channel. Loaded only for
 *   the channel browser, and replaced on every change.
 * @property {MembersReply | null} membership Of the current channel.
 * @property {{ at: string, data: unknown, headers: MessageHeaders } | null} retained The retained
 *   value of the current channel.
 */

/** How long after a message the retained value is reloaded. The hub stores it asynchronously. */
const RETAINED_DELAY_MS = 2000;
/** The least time between two searches for channels that messages mention. */
const MENTION_REFRESH_INTERVAL_MS = 10_000;
const MAX_VALUE_LENGTH = 200;
/** The number of programs' channels in the list, until a view needs them all. */
const SAMPLE_SIZE = 200;

/** @returns {ChannelData} */
export const createChannelData = () => ({
  error: null,
  isTruncated: false,
  wantsAll: false,
  omitted: 0,
  values: new Map(),
  membership: null,
  retained: null,
});

/**
 * Loads `state.availableChannels`, and returns it.
 * @param {State} state
 * @param {Request} request
 * @returns {Promise<ChannelInfo[]>}
 */
export async function loadChannels(state, request) {
  const sample = state.channels.wantsAll ? undefined : SAMPLE_SIZE;
  const { channels, truncated = false, omitted = 0 } = await request("channels", { sample });
  // A view has come to need all channels meanwhile.
  if (omitted && state.channels.wantsAll) return loadChannels(state, request);
  state.availableChannels = channels;
  state.channels.isTruncated = truncated;
  state.channels.omitted = omitted;
  return channels;
}

export class ChannelController {
  #store;
  #connection;
  /** @type {Promise<void> | undefined} */
  #loadingRest;
  #navigation;
  /** @type {number | undefined} */
  #retainedTimer;
  /** @type {number | undefined} */
  #mentionTimer;
  /** When the channels were last listed because of a mention, in Unix milliseconds. */
  #mentionRefreshAt = 0;
  /** @type {Conversation | undefined} The open private channel, if the user is a member. */
  #openAsMember;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {NavigationController} navigation
   */
  constructor(store, connection, navigation) {
    this.#store = store;
    this.#connection = connection;
    this.#navigation = navigation;
  }

  /** @param {Changes} changes */
  start(changes) {
    const { state, on } = this.#store;
    on("route", () => {
      state.channels.values = new Map();
      if (state.page === "channels") this.#loadBrowser();
      else if (state.page === "admin") this.loadRest();
    });
    on("conversationSwitched", () => {
      const previous = this.#openAsMember;
      this.#openAsMember = undefined;
      if (previous && !state.conversations.has(previous.key)) this.#explainRemoval(previous.key);
      state.channels.membership = null;
      state.channels.retained = null;
      this.#loadMembership();
      this.#loadRetained();
    });
    on("joined", (conversation) => {
      if (conversation === state.current) this.#loadMembership();
    });
    on("historyLoaded", (payloads) => {
      if (!state.channels.omitted) return;
      if (payloads.some((data) => mentionedChannels(state, data).hasUnknown)) this.loadRest();
    });
    on("message", () => {
      if (!state.channels.retained) return;
      this.#retainedTimer ??= setTimeout(() => this.#loadRetained(), RETAINED_DELAY_MS);
    });
    changes.watch({
      kinds: ["accounts"],
      intervalMs: 15_000,
      reload: () => this.#loadMembership(),
    });
  }

  /**
   * Lists the channels again if one was deleted, or if a message may mention one that was created
   * since the last time.
   * @param {HubEvent} event
   */
  handleEvent(event) {
    if (event.event === "notice" && event.code === "deleted") this.handleReady();
    if (event.event !== "message" && event.event !== "direct") return;
    if (this.#mentionTimer || !mentionedChannels(this.#store.state, event.data).hasUnknown) return;
    const delay = this.#mentionRefreshAt + MENTION_REFRESH_INTERVAL_MS - Date.now();
    this.#mentionTimer = setTimeout(
      () => {
        this.#mentionTimer = undefined;
        this.#mentionRefreshAt = Date.now();
        this.refresh();
      },
      Math.max(0, delay),
    );
  }

  handleReady() {
    if (this.#store.state.page === "channels") this.#loadBrowser();
    else this.#reload();
    this.#loadMembership();
    this.#loadRetained();
  }

  /** Reloads `state.availableChannels`, from now on with all channels. */
  refresh() {
    this.#store.state.channels.wantsAll = true;
    return this.#reload();
  }

  /** Loads the channels that the sample has left out, if there are any. */
  async loadRest() {
    const { channels } = this.#store.state;
    channels.wantsAll = true;
    if (!channels.omitted) return;
    this.#loadingRest ??= this.#reload().finally(() => {
      this.#loadingRest = undefined;
    });
    await this.#loadingRest;
  }

  /** On failure, the previous list stays. */
  async #reload() {
    const { state } = this.#store;
    try {
      await loadChannels(state, this.#connection.request);
      state.channels.error = null;
    } catch (error) {
      state.channels.error = state.connection.isOnline ? errorMessage(error) : null;
    }
    this.#store.notify();
  }

  /**
   * Loads the retained values of the channels that match a pattern.
   * @param {string} pattern
   */
  async loadValues(pattern) {
    const { channels } = this.#store.state;
    const reply = await this.#connection.request("retained", { match: pattern }).catch(() => null);
    if (!reply?.retained.length) return;

    channels.values = new Map(channels.values);
    for (const row of reply.retained) {
      const value = row.data === undefined ? `(${formatBytes(row.bytes)})` : sanitize(row).data;
      channels.values.set(row.channel, singleLine(value, MAX_VALUE_LENGTH));
    }
    this.#store.notify();
  }

  /**
   * Opens a public channel, and first creates it unless it is listed.
   * @param {string} name
   */
  async createPublic(name) {
    const { user, isAdmin } = this.#store.state;
    if (!(await this.#fetchInfo(name))) {
      // Without an account, the hub cannot tell a person from a program.
      const keep = user.account || isAdmin ? undefined : TEAM_RETENTION;
      await this.#connection.request("create", { channel: `#${name}`, keep });
    }
    this.#navigation.open(channelKey(name));
  }

  /** @param {string} name */
  async fetchSettings(name) {
    const [info, membership] = await Promise.all([
      this.#fetchInfo(name),
      this.#connection.request("members", { channel: `#${name}` }),
    ]);
    return { info, membership };
  }

  /**
   * @param {Readonly<ChannelInfo>} opened The channel when the user began to edit.
   * @param {string} topic
   */
  async setTopic(opened, topic) {
    const changes = changesToSave("channel", {
      opened: { topic: opened.topic },
      wanted: { topic },
      current: await this.#fetchInfo(opened.name),
    });
    await this.#connection.request("topic", { channel: `#${opened.name}`, ...changes });
  }

  /**
   * @param {Readonly<ChannelInfo>} opened The channel when the user began to edit.
   * @param {{ period?: string, size?: string }} edits
   * @param {boolean} force Whether the user has agreed that older messages are deleted.
   * @returns {Promise<boolean>} `false` if nothing was changed, because that needs `force`.
   */
  async setRetention(opened, edits, force) {
    const { request } = this.#connection;
    const info = await this.#fetchInfo(opened.name);
    const current = info && parseRetention(info.retention);
    const before = parseRetention(opened.retention);
    const changes = changesToSave("channel", {
      opened: before,
      wanted: { ...before, ...edits },
      current,
    });
    const { period, size } = { ...current, ...changes };
    const args = {
      channel: `#${opened.name}`,
      keep: size ? `${period}/${size}` : period,
      force: true,
    };
    if (!force) {
      const { preview } = await request("create", { ...args, dry_run: true });
      if (preview?.shortens_retention) return false;
    }
    try {
      await request("create", { ...args, force });
      return true;
    } catch (error) {
      // The dry run has accepted the arguments, so only `force` can be missing.
      if (!force && hasCode(error, "bad-argument")) return false;
      throw error;
    }
  }

  /**
   * Deletes a channel with its history, and takes it off the user's list.
   * @param {string} name
   */
  async delete(name) {
    await this.#connection.request("delete", { channel: `#${name}` });
    this.#openAsMember = undefined;
    await this.#navigation.leave(channelKey(name));
    this.#navigation.navigate("/?list");
  }

  /** @param {string} name */
  async #fetchInfo(name) {
    const { channels } = await this.#connection.request("channels", { match: `#${name}` });
    return channels.find((channel) => channel.name === name);
  }

  /**
   * Creates and opens a private channel. Throws if a channel of that name exists.
   * @param {string} name
   * @param {string[]} members The hub adds the user.
   */
  async createPrivate(name, members) {
    await this.#connection.request("private", {
      action: "create",
      channel: `#${name}`,
      members,
      exclusive: true,
    });
    this.#navigation.open(channelKey(name));
  }

  /**
   * Adds accounts to a private channel, or removes them.
   * @param {string} name
   * @param {"add" | "remove"} action
   * @param {string[]} members
   */
  async changeMembers(name, action, members) {
    await this.#connection.request("private", { action, channel: `#${name}`, members });
    await this.#loadMembership();
  }

  /** Gives up the membership of the current private channel, and closes it. */
  async leavePrivate() {
    const { current, user } = this.#store.state;
    this.#openAsMember = undefined;
    await this.#connection.request("private", {
      action: "remove",
      channel: channelArgument(current.key),
      members: [user.account ?? user.name],
    });
    this.#navigation.leave(current.key);
  }

  /**
   * Tells the user why a private channel has closed, unless they only took it off their list.
   * @param {string} key
   */
  async #explainRemoval(key) {
    const isRemoved = await this.#connection
      .request("members", { channel: channelArgument(key) })
      .then(
        (reply) => reply.private && !this.#isMember(reply),
        (error) => hasCode(error, "not-allowed") || hasCode(error, "no-such-channel"),
      );
    if (isRemoved)
      this.#store.setError(`You were removed from the private channel ${nameOf(key)}.`);
  }

  /** @param {MembersReply} reply */
  #isMember({ members }) {
    const { account = "" } = this.#store.state.user;
    return members.some((name) => foldName(name) === foldName(account));
  }

  #loadBrowser() {
    this.refresh();
    this.loadValues(">");
  }

  async #loadMembership() {
    const { state } = this.#store;
    const { key } = state.current;
    if (!key || kindOf(key) !== "channel") return;
    const channel = channelArgument(key);
    const reply = await this.#connection.request("members", { channel }).catch(() => null);
    if (!reply || key !== state.current.key) return;
    state.channels.membership = reply;
    if (reply.private && this.#isMember(reply)) this.#openAsMember = state.current;
    this.#store.notify();
  }

  async #loadRetained() {
    clearTimeout(this.#retainedTimer);
    this.#retainedTimer = undefined;
    const { state } = this.#store;
    const { key } = state.current;
    if (!key || kindOf(key) !== "channel") return;
    const match = channelArgument(key);
    const reply = await this.#connection.request("retained", { match }).catch(() => null);
    if (!reply || key !== state.current.key) return;

    const row = reply.retained.find(({ channel }) => channel === nameOf(key));
    if (row?.at === state.channels.retained?.at) return;
    state.channels.retained = row ? { at: row.at, ...sanitize(row) } : null;
    this.#store.notify();
  }
}
