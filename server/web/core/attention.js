// Decides whether a person is looking at the page. Messages become read only then.

/**
 * How long after the last input somebody is presumed to be present. If it is too long, the hub
 * cancels a notification that was needed. Matches client/tui/src/full/app/reading.rs.
 */
export const IDLE_AFTER_MS = 30_000;

/**
 * Arriving messages cause `scroll` too. `pointerdown` would be too early: the list must not move
 * under a finger that is about to press a button.
 */
const INPUT_EVENTS = ["click", "input", "keydown", "touchmove", "wheel"];

export class Attention {
  #onReturn;
  /** In Unix milliseconds, because the monotonic clock may stop while the device sleeps. */
  #lastInputAt = -Infinity;
  #pointerPosition = "";

  /** @param {() => void} onReturn Runs when somebody may have come back to the page. */
  constructor(onReturn) {
    this.#onReturn = onReturn;
  }

  start() {
    // Somebody has followed a link. A reload, or the restoring of a tab, can happen unattended.
    const [load] = performance.getEntriesByType("navigation");
    if (load && "type" in load && load.type === "navigate") this.#lastInputAt = Date.now();

    const options = { capture: true, passive: true };
    for (const type of INPUT_EVENTS) addEventListener(type, () => this.#noteInput(), options);
    addEventListener("mousemove", (event) => this.#notePointer(event), options);
    addEventListener("focus", () => {
      this.#lastInputAt = Date.now();
      this.#onReturn();
    });
    addEventListener("close", this.#onReturn, options);
    document.addEventListener("visibilitychange", this.#onReturn);
  }

  /** Whether the page is visible, focused and not behind a dialog, and has had input recently. */
  get isPresent() {
    const isInFront = !document.hidden && document.hasFocus();
    return isInFront && !this.#isIdle && !document.querySelector("dialog[open]");
  }

  get #isIdle() {
    // The clock may have been set back.
    return Math.abs(Date.now() - this.#lastInputAt) >= IDLE_AFTER_MS;
  }

  #noteInput() {
    const wasIdle = this.#isIdle;
    this.#lastInputAt = Date.now();
    if (wasIdle) this.#onReturn();
  }

  /** @param {MouseEvent} event */
  #notePointer({ screenX, screenY }) {
    // Some browsers also send this event when the page scrolls under a resting pointer.
    const position = `${screenX} ${screenY}`;
    if (position !== this.#pointerPosition) this.#noteInput();
    this.#pointerPosition = position;
  }
}
