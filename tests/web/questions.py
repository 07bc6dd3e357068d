"""Tests that questions are answered in the web client, and on the page of a link.

Usage: python3 questions.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. The prerequisites are those of browser.py.
"""

import json
import os
import shutil
import sys
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from playwright.sync_api import expect, sync_playwright
from support import PHONE, auditor, commander, log_in

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])
scripts = ThreadPoolExecutor()


def ask(path, text):
    """Starts a script that asks. Its result is the status and the body of the response."""

    def request():
        headers = {"Authorization": f"Bearer {OPERATOR_TOKEN}"}
        try:
            response = urllib.request.urlopen(urllib.request.Request(f"{HUB}/v1/ask/{path}", text.encode(), headers))
        except urllib.error.HTTPError as error:
            response = error
        return response.status, response.read().decode()

    return scripts.submit(request)


def press(scope, label):
    scope.get_by_role("button", name=label, exact=True).click()


def question_is_answered_in_its_channel(page):
    log_in(page, f"{HUB}/deploys", "ann")
    script = ask("deploys?wait=1m", "Deploy 4.2?")
    card = page.locator(".alert-controls")
    expect(card).to_contain_text("Question")
    expect(card.get_by_role("button")).to_have_text(["yes", "no"])
    audit(page, "question")
    press(card, "no")
    assert script.result() == (409, "no\n")
    expect(card).to_contain_text("Answered no by ann")
    expect(card.get_by_role("button")).to_have_count(0)


def personal_question_is_answered_in_the_banner(page):
    script = ask("@ann?wait=1m&title=Backup&choice=sda,<b>sdb", "Which disk?")
    banner = page.locator("#paged")
    expect(banner).to_contain_text("You are asked: Backup: Which disk?")
    press(banner, "<b>sdb")
    assert script.result() == (200, "<b>sdb\n")
    expect(banner).to_be_empty()


def question_is_answered_in_the_list(page):
    page.goto(f"{HUB}/?alerts")
    script = ask("deploys?wait=1m", "Deploy 4.3?")
    row = page.locator(".record", has_text="Deploy 4.3?")
    expect(row).to_contain_text("Question")
    audit(page, "question-list")
    press(row, "yes")
    assert script.result() == (200, "yes\n")


def question_is_answered_on_the_page_of_its_link(page):
    script = ask("deploys?wait=1m&choice=now,after+lunch,no", "Deploy 4.4?")
    with urllib.request.urlopen(f"{HUB}/{topic}/json?since=all", timeout=30) as stream:
        message = next(json.loads(line) for line in stream if b"Deploy 4.4?" in line)
    phone = browser.new_page(viewport=PHONE)
    phone.goto(HUB + "/v1/" + message["click"].split("/v1/")[1])
    expect(phone.get_by_role("button")).to_have_text(["now", "after lunch", "no"])
    audit(phone, "question-link")
    press(phone, "after lunch")
    assert script.result() == (200, "after lunch\n")
    expect(phone.get_by_role("status")).to_have_text("Answered after lunch by ann.")
    expect(phone.get_by_role("button")).to_have_count(0)


command("account", action="add", name="ann", role="admin", password="correct-horse")
token = command("token", action="create", of="ann")["token"]
topic = command("contact", token, action="add", target="ntfy")["topic_url"].rsplit("/", 1)[1]
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context()
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    for step in (
        question_is_answered_in_its_channel,
        personal_question_is_answered_in_the_banner,
        question_is_answered_in_the_list,
        question_is_answered_on_the_page_of_its_link,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
