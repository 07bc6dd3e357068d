// The state of the requests that a page makes: commands of the user, and previews of their effect.

/** @import { Warned } from "../core/warnings.js" */
/** @import { TestResult } from "../core/protocol.js" */
/** @import { Child } from "../lib/tree.js" */

import { warningText } from "../core/warnings.js";
import { capitalize, errorMessage } from "../lib/format.js";
import { singleLine } from "../lib/text.js";
import { h } from "../lib/tree.js";
import { button, problem, status } from "./controls.js";

/** @typedef {() => Promise<Child | void>} Work Resolves to the result to display. */
/** @typedef {{ question: string, consequence: string, answer: string, refusal?: string }} Prompt */

/** The least time between two requests of a query, so that typing does not cause one per key. */
const QUERY_INTERVAL_MS = 150;
const MAX_RESPONSE_LENGTH = 500;
let taskCount = 0;

/** An error that a task displays under one field of its form. */
export class FieldError extends Error {
  /**
   * @param {string} field
   * @param {string} message
   */
  constructor(field, message) {
    super(message);
    this.field = field;
  }
}

/** @param {TestResult[]} results */
export function renderTestResults(results) {
  const lines = results.map(({ target, accepted, response }) => {
    const text = singleLine(`${target}: ${response}`, MAX_RESPONSE_LENGTH);
    return h(
      "p",
      {},
      accepted ? status("good", `Accepted by ${text}`) : status("bad", `Not accepted by ${text}`),
    );
  });
  return h("div", {}, ...lines);
}

/** Runs the commands of one form or row, one at a time, and displays the latest outcome. */
export class Task {
  /** The message of the last failure, for a form that displays it without `render`. */
  error = "";

  #isRunning = false;
  #isAsking = false;
  /** @type {Child} */
  #outcome = null;
  /** The field that the outcome is about, if any. */
  #field = "";
  #id = `task-${taskCount++}`;

  /** Whether a command is running, or waits for the user's answer. */
  get isPending() {
    return this.#isRunning || this.#isAsking;
  }

  /** Whether there is nothing to display. */
  get isIdle() {
    return !this.#isRunning && !this.#outcome;
  }

  /** @param {Work} work */
  async run(work) {
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.clear();
    try {
      this.#outcome = (await work()) || null;
    } catch (error) {
      this.error = errorMessage(error);
      this.#outcome = status("bad", capitalize(this.error));
      if (error instanceof FieldError) this.#field = error.field;
      requestAnimationFrame(() =>
        document.getElementById(this.#id)?.scrollIntoView({ block: "nearest" }),
      );
    }
    this.#isRunning = false;
  }

  /**
   * Asks before it runs `work`.
   * @param {Prompt} prompt
   * @param {Work} work
   */
  ask({ question, consequence, answer, refusal = "Keep it" }, work) {
    this.#isAsking = true;
    this.#outcome = problem(
      question,
      consequence,
      button(answer, () => this.run(work), "danger"),
      button(refusal, () => this.clear(), "", { autofocus: true }),
    );
    return this.#outcome;
  }

  /**
   * Runs a command, but asks first if its dry run has warnings.
   * @param {{ question: string, answer: string, refusal?: string }} prompt
   * @param {() => Promise<Warned>} dryRun
   * @param {Work} work
   */
  runUnlessWarned(prompt, dryRun, work) {
    return this.run(async () => {
      const consequence = warningText(await dryRun());
      if (consequence) return this.ask({ ...prompt, consequence }, work);
      return (await work()) || null;
    });
  }

  /**
   * Sends a test, and displays the response of each target.
   * @param {() => Promise<{ results: TestResult[] }>} send
   */
  test(send) {
    return this.run(async () => renderTestResults((await send()).results));
  }

  clear() {
    this.error = "";
    this.#isAsking = false;
    this.#outcome = null;
    this.#field = "";
  }

  /** Renders the errors about one field, or by default all other outcomes. */
  render(field = "") {
    if (field !== this.#field) return null;
    return h(
      "div",
      { class: "task", role: field ? "alert" : "status", id: this.#id },
      this.#isRunning ? "Working…" : this.#outcome,
    );
  }
}

/**
 * A request that is sent again whenever its inputs change. `value` keeps the previous reply while
 * the next one is loading, and is cleared by a failure.
 * @template T
 */
export class Query {
  /** @type {T | undefined} */
  value;
  /** @type {string | undefined} */
  error;

  #redraw;
  #key = "";
  /** @type {(() => Promise<T>) | null} */
  #next = null;
  #isRunning = false;

  /** @param {() => void} redraw */
  constructor(redraw) {
    this.#redraw = redraw;
  }

  /**
   * Fetches the answer again if its inputs have changed.
   * @param {unknown} inputs Compared as JSON.
   * @param {() => Promise<T>} fetch
   */
  follow(inputs, fetch) {
    const key = JSON.stringify(inputs);
    if (key !== this.#key) {
      this.#key = key;
      this.#next = fetch;
      if (!this.#isRunning) this.#drain();
    }
    return this;
  }

  async #drain() {
    this.#isRunning = true;
    while (this.#next) {
      const fetch = this.#next;
      this.#next = null;
      const answer = await Promise.resolve()
        .then(fetch)
        .then(
          (value) => ({ value, error: undefined }),
          (error) => ({ value: undefined, error: capitalize(errorMessage(error)) }),
        );
      if (!this.#next) Object.assign(this, answer);
      this.#redraw();
      await new Promise((resolve) => setTimeout(resolve, QUERY_INTERVAL_MS));
    }
    this.#isRunning = false;
  }
}

/**
 * Returns an input for a query whose answer also depends on the time and on the connection.
 * @param {{ readonly connection: { readonly isOnline: boolean } }} state
 */
export const freshness = ({ connection }) => connection.isOnline && Math.floor(Date.now() / 60_000);
