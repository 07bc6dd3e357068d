"""What the browser tests have in common."""

import json
import os
import urllib.request

DESKTOP, PHONE = {"width": 1200, "height": 750}, {"width": 390, "height": 780}

# Runs all rules in the light theme. The dark theme differs only in its colors.
AUDIT = """async () => {
  const found = [];
  for (const [theme, runOnly] of [["light"], ["dark", ["color-contrast", "link-in-text-block"]]]) {
    document.documentElement.dataset.theme = theme;
    for (const transition of document.getAnimations()) transition.finish();
    const { violations } = await axe.run({ runOnly, resultTypes: ["violations"], preload: false });
    found.push(...violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${theme} ${id}: ${html}`)));
  }
  delete document.documentElement.dataset.theme;
  return found;
}"""


def commander(hub, operator_token):
    """Returns a function that runs a command over HTTP, by default as the operator."""

    def command(op, token=operator_token, **args):
        request = urllib.request.Request(f"{hub}/v1/{op}", json.dumps(args).encode(), {"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request) as response:
            return json.load(response)

    return command


def auditor(axe_path, screenshot_directory=None):
    """Returns a function that checks a page with axe-core, and saves screenshots if there is a directory for them."""

    def audit(page, name):
        if not page.evaluate("'axe' in window"):
            with open(axe_path) as source:
                page.evaluate(source.read())
        violations = page.evaluate(AUDIT)
        assert not violations, "\n".join([name, *violations])
        if screenshot_directory:
            original = page.viewport_size
            for suffix, size in (("phone", PHONE), ("desktop", DESKTOP)):
                page.set_viewport_size(size)
                page.screenshot(path=os.path.join(screenshot_directory, f"{name}-{suffix}.png"))
            page.set_viewport_size(original)

    return audit


def click(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def go_to(page, title):
    page.locator(".page-links").get_by_role("link", name=title).click()


def pick(page, label, text, option=None):
    """Types into a picker, and chooses the first option that contains `option`."""
    page.get_by_role("combobox", name=label, exact=True).fill(text)
    page.locator(".picker").get_by_role("option", name=option or text).first.click()


def log_in(page, url, name):
    page.goto(url)
    page.locator("#name").fill(name)
    page.locator("#password").fill("correct-horse")
    click(page, "Log in")
