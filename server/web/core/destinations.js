// Finds and ranks the quick switcher's results. Performs no I/O.

/** @import { ReadonlyState } from "./app.js" */
/** @import { ChannelState } from "./channels.js" */

import { hasOnlyNameCharacters, matchRank, Rank, searchForm } from "../lib/text.js";
import { partitionChannels } from "./channels.js";
import { hasJoined, sortConversations } from "./conversations.js";
import { channelKey, isHubConversation, kindOf, nameOf } from "./names.js";
import { conversationName, findPerson, foldName } from "./people.js";

/** @typedef {ChannelState & Pick<ReadonlyState, "knownNames" | "user">} DestinationState */
/** @typedef {{ type: "page", label: string, hint: string, open: () => void }} PageDestination */
/**
 * @typedef {PageDestination
 *   | { type: "conversation", key: string, isPrivate?: boolean }
 *   | { type: "browse", filter: string, count: number }
 *   | { type: "create", name: string, isPrivate: boolean }} Destination
 */
/** @typedef {{ destination: Destination, names: string[], isPerson?: boolean }} Candidate */

const MAX_RESULTS = 10;
const MAX_MACHINE_RESULTS = 3;

/**
 * @param {DestinationState} state
 * @param {string} key
 * @param {boolean} [isPrivate]
 * @returns {Candidate}
 */
function toCandidate(state, key, isPrivate) {
  const isPerson = kindOf(key) === "direct" && !isHubConversation(key);
  const shown = conversationName(state, key);
  const names = isPerson ? [nameOf(key), shown] : [shown];
  return { destination: { type: "conversation", key, isPrivate }, names, isPerson };
}

/**
 * Returns the user's conversations, unread ones first, and then everybody else.
 * @param {DestinationState} state
 */
function conversationsAndPeople(state) {
  const { conversations, knownNames, people, user } = state;
  const joined = sortConversations(conversations).sort(
    (a, b) =>
      b.mentionCount - a.mentionCount || Math.sign(b.unreadCount) - Math.sign(a.unreadCount),
  );
  const listed = new Set([`@${user.name}`, ...conversations.keys()].map(foldName));
  const others = [...people.values()]
    .sort((a, b) => Number(a.bot ?? false) - Number(b.bot ?? false))
    .map(({ name }) => name)
    .concat(knownNames.users.filter((name) => !findPerson(state, name)))
    .filter((name) => !listed.has(foldName(`@${name}`)));
  return [
    ...joined.map(({ key, isPrivate }) => toCandidate(state, key, isPrivate)),
    ...others.map((name) => toCandidate(state, `@${name}`)),
  ];
}

/**
 * Returns how well a candidate matches, where less is better, or `Infinity` if it does not. An
 * account name beats a display name, which anybody can choose, and a person beats a channel.
 * @param {Candidate} candidate
 * @param {string} query
 */
function scoreOf({ names, isPerson }, query) {
  const exact = names.findIndex((name) => searchForm(name) === searchForm(query));
  if (exact === 0) return isPerson ? -3 : -2;
  if (exact > 0) return -1;
  return Math.min(
    ...names.map((name) => matchRank(name, query)).filter((rank) => rank !== Rank.NONE),
  );
}

/**
 * Returns the choices for a name that is not listed. They come after all matches.
 * @param {DestinationState} state
 * @param {string} name
 * @returns {Destination[]}
 */
function newChannelChoices({ availableChannels, conversations, user }, name) {
  const key = channelKey(name);
  const exists = conversations.has(key) || availableChannels?.some((row) => row.name === name);
  if (exists || !hasOnlyNameCharacters(name)) return [];
  if (kindOf(key) === "pattern") return [{ type: "conversation", key }];
  const visibilities = user.account ? [false, true] : [false];
  return visibilities.map((isPrivate) => ({ type: "create", name, isPrivate }));
}

/**
 * Returns the results for what the user has typed, best first. A leading `@` limits them to people,
 * and a leading `#` to channels.
 * @param {DestinationState} state
 * @param {string} input
 * @param {PageDestination[]} pages
 * @returns {Destination[]}
 */
export function findDestinations(state, input, pages) {
  const [, sigil = "", query = ""] = /^\s*([@#]?)\s*(.*)$/s.exec(input.trimEnd()) ?? [];
  const { team, machine } = partitionChannels(state);
  // Sensor topics are so many that some would match any scattered letters.
  const machineMatches = machine.filter(({ name }) => {
    const rank = query && sigil !== "@" ? matchRank(name, query) : Rank.NONE;
    return rank === Rank.WORD_START || rank === Rank.SUBSTRING;
  });
  /** @param {typeof team} channels */
  const unjoined = (channels) =>
    channels
      .filter(({ name }) => !hasJoined(state.conversations, channelKey(name)))
      .map((channel) => toCandidate(state, channelKey(channel.name), channel.private));
  /** @param {Candidate[]} candidates */
  const best = (candidates) =>
    candidates
      .filter(({ isPerson }) => !sigil || Boolean(isPerson) === (sigil === "@"))
      .map((candidate) => ({ ...candidate, score: scoreOf(candidate, query) }))
      .filter(({ score }) => score !== Infinity)
      .sort((a, b) => a.score - b.score);

  const matches = best([
    ...conversationsAndPeople(state),
    ...unjoined(team),
    ...(sigil ? [] : pages).map((page) => ({ destination: page, names: [page.label] })),
    ...best(unjoined(machineMatches)).slice(0, MAX_MACHINE_RESULTS),
  ]);
  const results = matches.slice(0, MAX_RESULTS).map(({ destination }) => destination);
  if (machineMatches.length > MAX_MACHINE_RESULTS) {
    results.push({ type: "browse", filter: query, count: machineMatches.length });
  }

  if (sigil !== "@") return [...results, ...newChannelChoices(state, query)];
  // Clients without an account are not listed on every server.
  const isUnlisted = /^[!-~]+$/.test(query) && !matches.some(({ score }) => score < 0);
  return isUnlisted ? [...results, { type: "conversation", key: `@${query}` }] : results;
}
