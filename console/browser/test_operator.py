"""What an operator does on a plaintext cluster. The tests run in order, and those that inject faults come last."""

import contextlib
import json
import os
import re
import signal

import pytest
from conftest import expect, quorate, screenshot

SCRIPT = "<script>alert(1)</script><img src=x onerror=alert(2)>"


def pid_of(name: str) -> int:
    return next(node["pid"] for node in json.loads(quorate("node list --output json"))["nodes"] if node["name"] == name)


def leader_of(partition: str) -> str:
    return json.loads(quorate(f"partition describe {partition} --output json"))["leader"]


@contextlib.contextmanager
def paused(*names: str):
    pids = [pid_of(name) for name in names]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def confirm(page, button) -> None:
    button.click()
    page.get_by_role("button", name="Confirm").click()


def tab_to(page, text: str) -> None:
    for _ in range(40):
        page.keyboard.press("Tab")
        if page.evaluate("document.activeElement.textContent") == text:
            return
    pytest.fail(f"the keyboard does not reach {text!r}")


def test_a_topic_is_created_with_the_keyboard_alone(page):
    page.goto("/")
    tab_to(page, "Topics")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    tab_to(page, "Create topic")
    page.keyboard.press("Enter")
    for text in ["payments", "1"]:
        page.keyboard.press("Tab")
        page.keyboard.type(text)
    screenshot(page, "create-topic")
    page.keyboard.press("Enter")
    expect(page.get_by_text("Created payments with 1 partition.")).to_be_visible()


def test_a_script_in_a_payload_is_shown_as_text(page):
    quorate("produce payments --format csv --key-field 1 --idempotency-field pay-{line}", SCRIPT)
    page.goto("/topics/default/payments/messages")
    page.get_by_label("Find").select_option("key")
    page.get_by_label("Offset, time or key").fill("pay-1")
    page.get_by_role("button", name="Search").click()
    expect(page.locator("tbody")).to_contain_text(SCRIPT)
    page.get_by_role("link", name="0 @ 0").click()
    expect(page.locator("pre")).to_have_text(SCRIPT)
    expect(page.get_by_text("Committed under leader")).to_be_visible()


def test_the_charts_follow_the_traffic(page):
    page.goto("/")
    expect(page.locator("#rate")).to_be_visible()
    quorate("produce orders --rate 100", "order\n" * 300)
    expect(page.locator(".chart .second path").first).to_be_attached()


def test_a_group_is_reset_after_a_preview(page):
    quorate("consume orders --group settlement --from earliest --count 300")
    page.goto("/groups/settlement")
    page.get_by_text("Reset offsets").click()
    page.get_by_role("button", name="Preview").click()
    expect(page.locator(".figures")).to_contain_text("Delivered again300")
    screenshot(page, "reset-preview")
    assert json.loads(quorate("group lag settlement --output json"))["lag"] == 0
    page.get_by_role("button", name="Reset the group").click()
    expect(page.get_by_text("300 records will be delivered again")).to_be_visible()
    expect(page.locator(".figures")).to_contain_text("Lag300")


def test_a_dead_letter_is_retried(page):
    page.goto("/groups/refunds/dead-letters")
    expect(page.locator("tbody")).to_contain_text("<b>no such account</b>")
    screenshot(page, "dead-letters")
    confirm(page, page.get_by_role("button", name="Retry 0"))
    expect(page.get_by_text("Dead letter 0 is queued")).to_be_visible()
    assert quorate("consume refunds --group refunds --count 1") == "refund 17\n"


def test_a_leader_is_handed_over_by_click(page):
    target = "node-1" if leader_of("orders/0") != "node-1" else "node-2"
    page.goto("/topics/default/orders/0")
    button = page.get_by_role("button", name=f"Make leader: {target}")
    button.click()
    screenshot(page, "confirm")
    page.get_by_role("button", name="Cancel").click()
    # The focus returns to the button, and survives a refresh.
    with page.expect_response("**/orders/0"):
        pass
    expect(button).to_be_focused()
    assert leader_of("orders/0") != target
    confirm(page, button)
    expect(page.get_by_text(f"{target} now leads orders/0.")).to_be_visible()
    assert leader_of("orders/0") == target


def test_a_node_is_drained_and_undrained(page):
    page.goto("/nodes")
    confirm(page, page.get_by_role("button", name="Drain node-3"))
    expect(page.locator("#node-3")).to_contain_text("draining")
    expect(page.locator("#node-3 .number").first).to_have_text("0")
    confirm(page, page.get_by_role("button", name="Undrain node-3"))
    expect(page.get_by_text("node-3 is no longer draining.")).to_be_visible()


def test_a_killed_leader_appears_among_the_failovers_without_a_reload(page):
    page.goto("/failovers")
    os.kill(pid_of(leader_of("orders/0")), signal.SIGKILL)
    row = page.locator("tbody tr", has_text="exit notice").filter(has_text="orders/0")
    expect(row.get_by_role("img")).to_have_attribute("aria-label", re.compile("permit .* elected"))


def test_an_outage_is_explained_with_its_elapsed_time(page):
    page.goto("/")
    health = page.locator("#health")
    expect(health).to_contain_text("Nothing to do")
    with paused("node-1", "node-2"):
        expect(health).to_contain_text("not served")
        expect(health).to_contain_text("Waits for")
        expect(page.locator(".stopwatch")).to_have_text(re.compile(r"^([3-9]|\d\d+)\.\d s$"))
        screenshot(page, "outage")
    expect(health).to_contain_text("Nothing to do")


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_every_page_fits_the_window(page, scheme):
    page.emulate_media(color_scheme=scheme)
    topic = "topics/default/orders"
    paths = f"topics {topic} {topic}/0 {topic}/messages topics/default/refunds/0/0 groups groups/settlement"
    for path in ["", *paths.split(), "nodes", "failovers", "clients", "tasks", "audit", "drills"]:
        assert page.goto(f"/{path}").ok, path
        wide = "[...document.querySelectorAll('html, .scroll')].some((e) => e.scrollWidth > e.clientWidth)"
        assert not page.evaluate(wide), path
        is_dark = page.evaluate("getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 128")
        assert is_dark == (scheme == "dark")
        screenshot(page, f"{path.replace('/', '-') or 'overview'}-{scheme}")


def test_the_page_says_when_its_data_is_stale(page):
    page.goto("/")
    with paused("observer-1"):
        expect(page.locator("#stale")).to_be_visible()
        expect(page.locator("#freshness")).to_contain_text("s ago")
        screenshot(page, "stale")
    expect(page.locator("#stale")).to_be_hidden()
