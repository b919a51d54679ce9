"""Adapts pytest to the stages of CI."""

import pytest


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the line that scripts/ci/stages.sh counts."""
    passed, failed, errors = (len(terminalreporter.stats.get(outcome, [])) for outcome in ("passed", "failed", "error"))
    terminalreporter.write_line(f"checks: {passed} passed, {failed + errors} failed")
