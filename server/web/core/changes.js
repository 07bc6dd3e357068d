// Reloads data when the hub says that it has changed. See the `watch` command.

/** @import { Connection } from "./connection.js" */
/** @import { HubEvent } from "./events.js" */

/**
 * @typedef {"accounts" | "alerts" | "channels" | "clients" | "database" | "edits" | "monitors"
 *   | "paging" | "schedules"} ChangeKind
 */
/**
 * @typedef {object} Watch
 * @property {ChangeKind[]} kinds
 * @property {() => unknown} reload
 * @property {number} intervalMs The time between reloads while the changes continue.
 * @property {() => boolean} [isNeeded] By default, the data is needed while the tab is visible.
 */
/**
 * @typedef {object} Schedule The times are those of `performance.now()`.
 * @property {boolean} [isActive] Whether the data was needed at the last update.
 * @property {boolean} [isStale] Whether the data has changed since its last reload began.
 * @property {boolean} [isBusy] Whether a reload is waiting or running.
 * @property {number} freeAt When the token bucket allows the next reload.
 */
/** @typedef {Watch & Schedule} WatchState */

/** How many reloads may follow each other at once before they are spaced out. */
const BURST = 3;
/** Reloads are at least this multiple of their duration apart, which spares a slow hub. */
const DURATION_MULTIPLIER = 20;
const MAX_PAUSE_MS = 15_000;

/** How long to wait before asking again to watch, after the hub has refused. */
const RETRY_MS = 30_000;

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, Math.max(0, ms)));

export class Changes {
  #connection;
  /** @type {WatchState[]} */
  #watches = [];
  /** The kinds that this connection watches, separated by spaces. */
  #watched = "";

  /** @param {Connection} connection */
  constructor(connection) {
    this.#connection = connection;
  }

  /** @param {Watch} watch */
  watch(watch) {
    this.#watches.push({ ...watch, freeAt: -Infinity });
  }

  /** Starts to watch on a new connection. Call this before its data is loaded. */
  handleReady() {
    this.#watched = "";
    this.update({ isLoading: true });
  }

  /**
   * Watches what is needed now. What was not watched may have changed, and is reloaded.
   * @param {{ isLoading?: boolean }} options Whether the caller is about to load everything.
   */
  update({ isLoading = false } = {}) {
    if (!this.#connection.status.isOnline) return;
    for (const watch of this.#watches) {
      const isNeeded = watch.isNeeded?.() ?? !document.hidden;
      if (isNeeded && !watch.isActive && !isLoading) this.#schedule(watch);
      watch.isActive = isNeeded;
    }

    const active = this.#watches.filter(({ isActive }) => isActive);
    const kinds = [...new Set(active.flatMap((watch) => watch.kinds))];
    if (kinds.join(" ") === this.#watched) return;
    this.#watched = kinds.join(" ");
    this.#connection.request("watch", { kinds }).catch(async () => {
      // An account that has no permissions yet may get some.
      await sleep(RETRY_MS);
      this.#watched = "";
      for (const watch of this.#watches) watch.isActive = false;
      this.update();
    });
  }

  /**
   * Returns whether the event needs no other handling.
   * @param {HubEvent} event
   */
  handleEvent(event) {
    if (event.event !== "notice" || event.code !== "changed") return false;
    const changed = event.message.split(" ");
    for (const watch of this.#watches) {
      if (watch.isActive && watch.kinds.some((kind) => changed.includes(kind))) {
        this.#schedule(watch);
      }
    }
    return true;
  }

  /**
   * Reloads as soon as a token bucket allows it, and again while the hub is unable to answer.
   * @param {WatchState} watch
   */
  async #schedule(watch) {
    watch.isStale = true;
    if (watch.isBusy) return;
    watch.isBusy = true;
    const { intervalMs } = watch;
    while (watch.isStale) {
      await sleep(watch.freeAt - performance.now());
      watch.isStale = false;
      const start = performance.now();
      watch.freeAt = Math.max(watch.freeAt, start - (BURST - 1) * intervalMs) + intervalMs;
      const { transientErrors } = this.#connection;
      await Promise.allSettled([watch.reload()]);
      if (watch.isActive && this.#connection.transientErrors > transientErrors)
        watch.isStale = true;
      await sleep(Math.min((performance.now() - start) * DURATION_MULTIPLIER, MAX_PAUSE_MS));
    }
    watch.isBusy = false;
  }
}
