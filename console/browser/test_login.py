"""The login of a secure cluster."""

import re

from conftest import expect, quorate, screenshot


def log_in(page, password: str) -> None:
    page.get_by_label("User").fill("alice")
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")


def test_a_user_logs_in_acts_under_her_own_name_and_logs_out(page):
    quorate("user create alice --password-stdin", "correct-horse")
    quorate("acl grant alice admin --cluster")
    page.goto("/")
    log_in(page, "wrong-horse")
    expect(page.get_by_text("did not accept")).to_be_visible()
    screenshot(page, "login")
    log_in(page, "correct-horse")
    expect(page.locator("#health")).to_contain_text("All 3 partitions are served")
    expect(page.locator("#rate")).to_have_text("0")
    assert page.evaluate("document.cookie") == ""

    page.get_by_role("link", name="Nodes").click()
    page.get_by_role("button", name="Drain node-2").click()
    page.get_by_role("button", name="Confirm").click()
    expect(page.get_by_text("node-2 is handing over")).to_be_visible()
    page.get_by_role("link", name="Audit log").click()
    expect(page.locator("tbody tr", has_text="drain").first).to_contain_text("alice")

    page.get_by_role("button", name="Log out").click()
    expect(page).to_have_url(re.compile("/login$"))
    page.goto("/topics")
    expect(page).to_have_url(re.compile("/login$"))
