"""Uses the web page of the example `jobs` in Chromium. An argument names a file for a screenshot."""

import shutil
import sys

from playwright.sync_api import expect, sync_playwright
from servers import BOUND, Servers, token
from raft_service_client import Client

expect.set_options(timeout=BOUND * 1000)


def sign_in(page, team, token):
    page.fill("#team", team)
    page.fill("#token", token)
    page.press("#token", "Tab")


def add_job(page, task, delay="now"):
    page.fill("#task", task)
    page.select_option("#delay", label=delay)
    page.click("text=Add a job")


with Servers("jobs", 3, callers=["red", "blue"]) as servers, sync_playwright() as playwright:
    client = Client(servers.urls, token("red"))
    leader = servers.leader()
    browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
    page = browser.new_page(viewport={"width": 1000, "height": 400})
    errors = []
    page.on("pageerror", lambda error: errors.append(error))
    page.goto(servers.urls[leader - 1])

    sign_in(page, "red", token("blue"))
    expect(page.locator("#connection")).to_contain_text("403")
    sign_in(page, "red", token("red"))
    expect(page.locator("#connection")).to_have_text("Live")
    add_job(page, "Resize the product photos")
    expect(page.locator("#ready li")).to_contain_text(["Resize the product photos"])

    # This server also served the page, so all further requests go to other origins.
    servers.kill(leader)
    task = "Mail <ada@example.com>"
    client.propose({"Enqueue": {"team": "red", "task": task, "delay_seconds": 0}})
    expect(page.locator("#ready li").last).to_contain_text(task)

    page.click("text=Start a worker")
    expect(page.locator("#done li")).to_have_count(2)
    page.click("text=Stop the worker")
    add_job(page, "Remind Ada of her booking", delay="in a minute")
    expect(page.locator("#delayed li")).to_have_count(1)
    assert not errors, errors

    if len(sys.argv) > 1:
        for task in ["Transcode the keynote", "Rebuild the search index", "Export the orders", "Renew the certificate"]:
            client.propose({"Enqueue": {"team": "red", "task": task, "delay_seconds": 0}})
        client.propose({"Claim": {"team": "red", "worker": "python-1", "lease_seconds": 30}})
        expect(page.locator("#claimed li")).to_have_count(1)
        page.screenshot(path=sys.argv[1])
    print("ok")
