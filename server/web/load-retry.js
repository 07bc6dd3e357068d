// Reloads the page if the application fails to load, as it does when a phone changes networks.
//
// One failed request for a module prevents all of them from running, so this is a classic script
// without imports.

const RELOAD_DELAY_MS = 2000;

addEventListener(
  "error",
  ({ target }) => {
    const isStylesheet = target instanceof HTMLLinkElement && target.rel === "stylesheet";
    if (!(target instanceof HTMLScriptElement || isStylesheet)) return;
    document.body?.replaceChildren("Hubbub failed to load. Trying again…");
    setTimeout(() => location.reload(), RELOAD_DELAY_MS);
  },
  // The error events of resources do not bubble.
  { capture: true },
);
