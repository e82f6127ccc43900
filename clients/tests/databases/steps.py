"""What the applications of database_recipes.py share. Files in their folder connect them with the test."""

import time
from pathlib import Path


def charge_card(customer):
    """No rollback undoes a line in a file."""
    with open(f"charges-{customer}", "a") as charges:
        charges.write("charged\n")


def pause_if_asked(request, point):
    """If the request's header `Pause` names this point, tells the test so, and waits until the test lets it go on."""
    if request.headers.get("Pause") != point:
        return

    paused = Path("paused")
    paused.touch()
    while paused.exists():
        time.sleep(0.01)
