// The order and the groups of the list of monitors. Performs no I/O.

/** @import { Monitor } from "./monitors.js" */

/** @typedef {{ key: string, title: string, monitors: Monitor[] }} MonitorGroup */

/**
 * The states that need attention, worst first.
 * @type {readonly Monitor["state"][]}
 */
export const FAULT_STATES = ["down", "warning", "pending", "late", "no-data"];

/**
 * Whether a monitor needs attention. A failure during maintenance is expected.
 * @param {Monitor} monitor
 */
export const isFault = ({ state, maintenance_until }) =>
  FAULT_STATES.includes(state) && !maintenance_until;

/**
 * Sorts the causes to the top, each followed by what it holds, and the rest worst first.
 * @param {Monitor[]} faults Sorted by name.
 */
function sortFaults(faults) {
  const byCause = Map.groupBy(faults, ({ held_by }) => held_by);
  const channels = new Set(faults.map(({ channel }) => channel));
  /** @param {Monitor} fault */
  const rank = ({ channel, state }) => (byCause.has(channel) ? -1 : FAULT_STATES.indexOf(state));
  const ranked = faults.toSorted((a, b) => rank(a) - rank(b));

  /** @type {Set<Monitor>} */
  const sorted = new Set();
  /** @param {Monitor} fault */
  function add(fault) {
    if (sorted.has(fault)) return;
    sorted.add(fault);
    byCause.get(fault.channel)?.forEach(add);
  }
  const roots = ranked.filter((fault) => !channels.has(fault.held_by ?? ""));
  // Right after a change of what they need, two faults may hold each other. Neither is a root then.
  [...roots, ...ranked].forEach(add);
  return [...sorted];
}

/** @param {Monitor} monitor */
const firstToken = ({ channel }) => channel.split(".", 1).join();

const collator = new Intl.Collator("en", { numeric: true });

/**
 * Returns the faults, and then the other monitors by the first token of their names. Those that
 * share it with no other come last, in one group.
 * @param {readonly Monitor[]} all
 * @param {(monitor: Monitor) => boolean} [isAmongFaults]
 * @returns {MonitorGroup[]}
 */
export function groupMonitors(all, isAmongFaults = isFault) {
  const sorted = all.toSorted((a, b) => collator.compare(a.channel, b.channel));
  /** @type {MonitorGroup[]} */
  const named = [];
  /** @type {Monitor[]} */
  const others = [];
  for (const [token, members] of Map.groupBy(sorted, firstToken)) {
    const monitors = members.filter((monitor) => !isAmongFaults(monitor));
    if (members.length > 1) named.push({ key: `named ${token}`, title: token, monitors });
    else others.push(...monitors);
  }
  const groups = [
    { key: "faults", title: "Faults", monitors: sortFaults(sorted.filter(isAmongFaults)) },
    ...named,
    { key: "others", title: named.length ? "Others" : "Monitors", monitors: others },
  ];
  return groups.filter(({ monitors }) => monitors.length > 0);
}
