"""A page of 1280 x 720 that fails its test on a script error, a policy violation or a request to another site."""

import os
import shutil
import subprocess

import pytest
from playwright.sync_api import expect, sync_playwright

# The longest wait for a condition, on a loaded machine.
LIMIT_MS = 60_000
FLAGS = ["--disable-gpu", "--disable-background-networking", "--disable-component-update"]

expect.set_options(timeout=LIMIT_MS)


def quorate(line: str, stdin: str = "") -> str:
    done = subprocess.run([os.environ["QUORATE"], *line.split()], input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def screenshot(page, name: str) -> None:
    page.screenshot(path=f"{os.environ['CONSOLE_TOOLS']}/screenshots/{name}.png")


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)


@pytest.fixture
def page(browser):
    console, problems = os.environ["CONSOLE"], []
    # The browser does not know the cluster's CA.
    context = browser.new_context(base_url=console, viewport={"width": 1280, "height": 720}, ignore_https_errors=True)
    context.set_default_timeout(LIMIT_MS)
    page = context.new_page()
    page.on("pageerror", lambda error: problems.append(error))
    page.on("dialog", lambda dialog: (problems.append(dialog.message), dialog.dismiss()))
    page.on("console", lambda message: "Content Security Policy" in message.text and problems.append(message.text))
    page.on("request", lambda request: request.url.startswith(console) or problems.append(request.url))
    yield page
    context.close()
    assert not problems
